"""Lets `kairos bridge` run beside this machine's agent, without taking its name, ports or socket."""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_app.api.client import ApiClient
from kairos_app.api.status import StatusDocument
from kairos_core.errors import ControlError, KairosError
from kairos_core.system import IS_LINUX, is_root

if TYPE_CHECKING:
    from kairos_core.config import Config
    from kairos_core.registry.registry import PluginRegistry

AGENT_SOCKET = Path("/run/kairos/api.sock")
AGENT_IDENTITY = Path("/var/lib/kairos/identity")

BRIDGE_RUN = Path("/run/kairos-bridge")
"""The directory of a bridge's API socket while an agent uses the default one."""


def has_agent_identity() -> bool:
    """Return True if this machine is a node, even if its agent is stopped."""
    try:
        AGENT_IDENTITY.stat()
    except PermissionError:  # only an agent creates that private directory
        return True
    except OSError:
        return False
    return True


@dataclass(frozen=True, slots=True)
class LocalAgent:
    """The agent of this machine. `status` is None if the agent is stopped, or if this user may not query it."""

    status: StatusDocument | None

    @classmethod
    def find(cls) -> LocalAgent | None:
        """Return this machine's agent, or None if the machine is not a node."""
        if not IS_LINUX:
            return None
        try:
            status = ApiClient(f"unix://{AGENT_SOCKET}", {}).status()
        except ControlError:
            status = None
        if status and (is_root() or status["me"]["kind"] == "node"):  # a user may reach their `sudo kairos bridge`
            return cls(status)
        return cls(None) if has_agent_identity() else None

    def bridge_flags(self, p2p: Mapping[str, Any], sections: Collection[str]) -> dict[str, Any]:
        """Return the settings for `kairos bridge`, with a name, ports and an interface that differ from the agent's."""
        from kairos_core.config.hostname import plain_hostname

        own: dict[str, Any] = {"transport": {"port": 0}} if "p2p.transport" in sections else {}
        if "p2p.vpn" in sections:
            taken = {name for _, name in socket.if_nameindex()}
            free = next(name for number in count(1) if (name := f"kairos{number}") not in taken)
            own["vpn"] = {"port": 0, "interface": free, **p2p.get("vpn", {})}
        return {"hostname": plain_hostname(f"bridge-{socket.gethostname()}"), "p2p": {**p2p, **own}}

    def as_peer_in(
        self, config: Config, read_files: Callable[[], Sequence[tuple[str, str]]], plugins: PluginRegistry
    ) -> Config:
        """Add the agent's loopback address to a bridge's peers, so that the bridge reaches it without any network.

        `read_files` returns the bridge's files. They give the agent's port if this user cannot read the agent's own.
        """
        from kairos_app.install.machine_config import agent_documents
        from kairos_core.agent.assembly import network_block
        from kairos_core.model import Address
        from kairos_core.registry.builtin_names import USUAL_PORT
        from kairos_core.registry.configuration import parse_with_plugins

        if self.status is not None and not self.is_in_network_of(config):
            return config
        port = None
        for read in (agent_documents, read_files):
            with suppress(KairosError):
                if found := read():
                    settings = parse_with_plugins(found, plugins, allow_missing=True).settings
                    port = getattr(settings.get("p2p.transport"), "port", None)
                    break
        p2p = network_block(config)
        return replace(config, p2p=replace(p2p, peers=(*p2p.peers, Address("127.0.0.1", port or USUAL_PORT))))

    def is_in_network_of(self, config: Config) -> bool:
        """Return True if the agent runs, and is a member of the network that `config` names."""
        from kairos_core.agent.assembly import network_block
        from kairos_core.crypto.keyring import Keyring
        from kairos_core.crypto.token import parse_token

        network = Keyring(parse_token(network_block(config).network_token.get_secret_value())).network.hex()
        return self.status is not None and self.status["network_hash"] == network


def with_free_vpn_port(config: Config) -> Config:
    """Let `kairos bridge` use any UDP port if the nodes' `p2p.vpn.port` is taken, as by another cluster's bridge."""
    from kairos_core.registry.builtin_names import overlay_settings

    vpn = overlay_settings(config)
    if vpn is None or not vpn.port:
        return config
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind(("", vpn.port))
    except OSError:
        settings = {key: replace(vpn, port=0) if each is vpn else each for key, each in config.settings.items()}
        return replace(config, settings=settings)
    return config


def without_tunnel(config: Config) -> Config:
    """Turn off the VPN and DNS in the configuration of `kairos bridge`, because the local agent provides both."""
    from kairos_core.agent.assembly import network_block

    p2p = network_block(config)
    return replace(config, p2p=replace(p2p, dns=False, plugins=replace(p2p.plugins, networks=())))
