"""The plugin's registration, the data plane's imports, and the documentation of its settings."""

from __future__ import annotations

import errno
import subprocess
import sys
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any

import pluggy
import pytest
from kairos_net_vpn.host.device import _creation_error
from kairos_net_vpn.network import VpnNetwork

from kairos_core import NetworkHost, VpnSettings, hookspecs
from kairos_testing.networks import SharedLedger


def test_the_entry_point_registers_the_vpn_network_plugin() -> None:
    (point,) = entry_points(group="kairos.plugins", name="net_vpn")
    manager = pluggy.PluginManager(hookspecs.PROJECT)
    manager.add_hookspecs(hookspecs)
    manager.register(point.load())
    offers: list[tuple[Any, ...]] = []
    manager.hook.register_network(register=lambda name, factory, **declared: offers.append((name, factory, declared)))
    assert offers == [("vpn", VpnNetwork, {"settings": VpnSettings, "section": "p2p.vpn", "feature": "overlay"})]


def test_the_data_plane_imports_only_two_small_core_modules() -> None:
    source = "import sys, kairos_net_vpn.dataplane.__main__; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", source], check=True, capture_output=True, text=True).stdout.split()
    assert not {"pydantic", "asyncio", "logging", "pyroute2", "pathlib"} & set(loaded)
    core = {name for name in loaded if name.startswith("kairos_core.")}
    assert core - {"kairos_core.net"} == {
        "kairos_core.net.prefixes",
        "kairos_core.net.rate_limit",
    }


@pytest.mark.parametrize(
    ("code", "says"),
    [
        (errno.EBUSY, "an interface of this name exists"),
        (errno.EPERM, "Run as root or grant CAP_NET_ADMIN"),
        (errno.EACCES, "Run as root or grant CAP_NET_ADMIN"),
        (errno.ENOENT, "modprobe tun"),
        (errno.ENFILE, "p2p.vpn.create: false"),
    ],
)
def test_the_error_for_a_tunnel_that_cannot_be_created_suggests_a_fix(code: int, says: str) -> None:
    message = str(_creation_error("kairos0", OSError(code, "reason")))
    assert message.startswith("cannot create the tunnel 'kairos0': ")
    assert says in message


async def test_the_vpn_is_disabled_when_the_create_setting_is_false() -> None:
    host: NetworkHost = SharedLedger().host(1)
    async with VpnNetwork(VpnSettings(create=False)).attach(host) as attachment:
        assert (attachment.interface, attachment.node_ip) == (None, None)
    assert not host.published("vpn")


def test_every_setting_is_explained_in_the_reference() -> None:
    page = Path(__file__).parents[3].joinpath("docs/reference/configuration.md").read_text()
    assert [name for name in VpnSettings.__dataclass_fields__ if f"| `p2p.vpn.{name}`" not in page] == []
