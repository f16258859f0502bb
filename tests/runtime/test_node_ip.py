"""The node IP on the LAN follows the peers until Kubernetes runs, and is fixed after that."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kairos_core.config import Config
from kairos_core.interfaces.service_settings import ServiceSettings
from kairos_core.ledger.buckets import PEERS, REPORTS
from kairos_core.model import Attachment
from kairos_core.runtime import node_ip
from kairos_core.runtime.node_ip import NodeAddress, wanted_addresses

NAT, SHARED = "10.0.2.15", "192.168.56.11"
OWN = {NAT: Attachment("eth0", NAT), SHARED: Attachment("eth1", SHARED)}


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """A VirtualBox machine that reaches its peer through its second interface."""
    for name in ("attachment_of", "lan_attachment_of"):
        monkeypatch.setattr(node_ip, name, lambda host: OWN.get(host, Attachment()))
    monkeypatch.setattr(node_ip, "lan_attachment", lambda towards: OWN[SHARED if list(towards) else NAT])


async def test_the_node_ip_is_chosen_again_as_peers_appear_until_kubernetes_starts(world: Any, tmp_path: Path) -> None:
    one, other = await world.peer("one"), await world.peer("other")
    runs = SimpleNamespace(kubernetes=False)
    found = NodeAddress(one.driver, tmp_path, lambda: runs.kubernetes)
    assert found.choose().node_ip == NAT
    assert not found.is_outdated()
    await world.meet(one, other)
    assert found.is_outdated()
    assert found.choose().node_ip == SHARED
    runs.kubernetes = True
    found.keep(OWN[SHARED])
    # A restarted agent has no peers at first.
    again = NodeAddress((await world.peer("three")).driver, tmp_path, lambda: True)
    assert again.choose().node_ip == SHARED
    assert not again.is_outdated()


@pytest.mark.parametrize(
    ("engine", "others", "expected"),
    [("ready", "192.168.56.12", NAT), ("absent", "192.168.56.12", SHARED), ("ready", NAT, SHARED)],
)
async def test_a_node_ip_chosen_by_an_older_release_is_kept_unless_a_peer_has_it(
    engine: str, others: str, expected: str, world: Any, tmp_path: Path
) -> None:
    one, other = await world.peer("one"), await world.peer("other")
    one.write(REPORTS, {"engine": engine, "address": NAT})
    other.write(PEERS, {"addresses": [f"{others}:7373"]})
    await world.meet(one, other)
    await one.until(lambda: one.driver.get(PEERS, str(other.id)) is not None)
    assert NodeAddress(one.driver, tmp_path, lambda: False).choose().node_ip == expected


@pytest.mark.parametrize(
    "arguments",
    [["--node-ip=192.168.56.11"], ["--debug", "--node-ip 192.168.56.11,fd00::1"], ["-i", "192.168.56.11"]],
)
async def test_the_node_ip_argument_takes_precedence(arguments: list[str], world: Any, tmp_path: Path) -> None:
    block = ServiceSettings(args=tuple(arguments))
    found = NodeAddress((await world.peer("one")).driver, tmp_path, lambda: False)
    found.wanted = wanted_addresses(Config(settings={"k3s": block}))
    assert found.choose() == OWN[SHARED]
    assert wanted_addresses(Config(settings={"k3s": ServiceSettings(enabled=False, args=tuple(arguments))})) == ()
    found.wanted = ("203.0.113.9",)  # not on any interface
    assert found.choose().node_ip == NAT
