"""Summarizes cloud-config files for commands that prepare other machines."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Network
from typing import Any

from kairos_core.agent.assembly import network_block, operator_of
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import Terms, parse_token
from kairos_core.model import PeerId
from kairos_core.registry.builtin_names import DEFAULT_OFFERS, runs_over_overlay
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import load_plugins
from kairos_sdk.host.agent_proxy import proxy_environment

__all__ = ["ConfigSummary", "summarize_config"]


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigSummary:
    """The main settings of a valid configuration. It does not contain the network token."""

    network: str  # the token's public fingerprint, in hexadecimal; a secret rotation does not change it
    network_id: str
    nodes: int | None  # the node count in the token
    quorum: int | None  # the quorum in the token
    nodes_to_start: int  # the nodes that a new cluster waits for
    masters: int
    engine: str
    dns: bool
    vpn_subnet: IPv4Network | None  # None without a VPN
    warnings: tuple[str, ...]
    settings: Mapping[str, Any] = field(repr=False)  # the validated sections of the plugins, by path
    operator: PeerId | None = None  # the public operator key
    rebuilds: str = ""  # names the cluster whose outside copy this file was made from
    peers: tuple[str, ...] = ()  # the addresses in p2p.peers
    awaits_restore: bool = False  # Kubernetes starts only when that copy is restored
    proxy_variables: tuple[str, ...] = field(default=(), repr=False)  # NAME=VALUE for p2p.proxy, with its password
    has_relays: bool = False  # p2p.relays is not empty
    has_local_files: bool = False  # an entry of p2p.files has a source
    uses_vpn: bool = False  # the nodes of Kubernetes have addresses in the VPN


def summarize_config(documents: Sequence[tuple[str, str]]) -> ConfigSummary:
    """Merge and validate cloud-config files, given as (name, text).

    Raises ConfigError, also if they have no token, and PluginError if their engine is not installed.
    """
    plugins = load_plugins()
    config = parse_with_plugins(documents, plugins, allow_missing=True)
    p2p = network_block(config)
    if p2p.plugins.engine:
        plugins.get(Kind.ENGINE, p2p.plugins.engine)
    token = parse_token(p2p.network_token.get_secret_value())
    terms = token.kairos or Terms()
    return ConfigSummary(
        network=Keyring(token).network.hex(),
        network_id=p2p.network_id,
        nodes=terms.nodes,
        quorum=terms.quorum,
        nodes_to_start=max(p2p.nodes_to_start, terms.quorum or 1),
        masters=p2p.auto.ha_masters + 1,
        engine=p2p.plugins.engine or DEFAULT_OFFERS[Kind.ENGINE],
        dns=p2p.dns is not False,
        vpn_subnet=p2p.vpn_subnet,
        warnings=config.warnings,
        settings=config.settings,
        operator=operator_of(p2p),
        peers=tuple(map(str, p2p.peers)),
        rebuilds=terms.rebuilds,
        awaits_restore=terms.awaits_restore,
        proxy_variables=tuple(f"{name}={value}" for name, value in proxy_environment(p2p).items()),
        has_relays=bool(p2p.relays),
        has_local_files=any(each.source for each in p2p.files),
        uses_vpn=runs_over_overlay(config),
    )
