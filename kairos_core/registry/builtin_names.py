"""The names and settings of plugins that the runtime must know, each with its reason. Pure.

Elsewhere the runtime decides by what an offer declares, never by its name. The keys of the Kairos file (`p2p.vpn`,
`kubevip`, `k3s`) are parsed in `config/`, since a file is valid without the plugins. `tests/test_plugin_names.py`
lists the other formats that hold such a word.
"""

from __future__ import annotations

from collections.abc import Mapping

from kairos_core.config import P2P, Config
from kairos_core.hookspecs import Feature
from kairos_core.registry.providers import Kind, Provider

DEFAULT_OFFERS = {Kind.TRANSPORT: "tls", Kind.LEDGER_STORE: "sqlite", Kind.ENGINE: "k3s"}
"""The offers that a file means where it names none. If one is not installed, the only other offer is used.

No offer can declare itself the default: installing a plugin must not change a node's transport or Kubernetes.
"""

RESERVED: Mapping[tuple[Kind, str], Feature] = {
    (Kind.NETWORK, "vpn"): "overlay",
    (Kind.NETWORK, "wireguard"): "overlay",
    (Kind.NETWORK, "kubevip"): "elastic-ip",
    (Kind.DISCOVERY, "dht"): "global-discovery",
    (Kind.DISCOVERY, "relay"): "relaying",
    (Kind.DISCOVERY, "portmap"): "port-mapping",
    (Kind.JOB, "names"): "dns",
}
"""The features of offers that have one of these names and declare none: such plugins are installed on machines.

Among the networks of one feature these names come first, for the reason given at DEFAULT_OFFERS.
"""

IMAGE_SERVICES = ("k3s", "k3s-agent", "k0scontroller", "k0sworker", "kubelet")
"""The Kubernetes services of the built-in engines. Their logs matter even if the plugin cannot be loaded."""

STATE_FILES = ("dht-nodes*", "kubevip-manifest-*", "names-used", "shares-in-use", "vpn-exit*", "vpn-*.sock")
"""The files of built-in plugins in a state directory. A purge removes them also after the plugin is uninstalled."""

RELAY_COMMAND, RELAY_DISTRIBUTION = "relay", "kairos-discovery-relay"
"""The command that `kairos install --relay` makes a service of, and the distribution to name where it is missing."""


def feature_of(offer: Provider) -> Feature | None:
    """Return the feature that an offer declares, else that of its reserved name."""
    return offer.feature or RESERVED.get((offer.kind, offer.name))


def switches(config: Config, p2p: P2P) -> Mapping[Feature, bool]:
    """Say for each feature that has a switch in the Kairos file whether it is on."""
    return {
        "overlay": p2p.vpn.create,
        "elastic-ip": config.kubevip.enabled,
        "global-discovery": not p2p.disable_dht,
        "relaying": bool(p2p.relays),
        "dns": p2p.dns,
    }


def is_used_by_kubernetes(network: Provider, p2p: P2P) -> bool:
    """Say whether Kubernetes gets the attachment of a network: the Kairos file can keep it off the overlay."""
    return feature_of(network) != "overlay" or p2p.vpn.use


def core_blocks(config: Config) -> Mapping[str, object]:
    """Return the blocks of the Kairos file that are parsed without any plugin, by their keys."""
    return {"p2p": config.p2p, "kubevip": config.kubevip, "k3s": config.k3s, "k3s-agent": config.k3s_agent}


def has_ranges_in_plugin(config: Config) -> bool:
    """Say whether the networks of pods and services stand in a block of the Kairos file that only a plugin parses."""
    return config.p2p is not None and config.p2p.plugins.engine not in (None, "k3s")


def elastic_ips(config: Config) -> list[str]:
    """Return the elastic IPs of the Kairos file: none, one, or one of each IP version."""
    return (config.kubevip.eip or "").split(",") if config.kubevip.enabled else []


def neighbour_elastic_ips(config: Config) -> list[str]:
    """Return the elastic IPs of the Kairos file that neighbours must resolve; routers learn the others by BGP."""
    return [] if getattr(config.settings.get("kubevip"), "is_routed", False) else elastic_ips(config)


def overlay_port(config: Config) -> int:
    """Return the overlay's fixed UDP port, else 0. Overlays share their section: `VpnSettings` is a public name."""
    settings = config.settings.get("p2p.vpn")
    return getattr(settings, "port", 0) if getattr(settings, "create", False) else 0


def wants_firewall(config: Config) -> bool:
    """Return whether Kubernetes' ports are to be closed to everything but the overlay."""
    return config.p2p is not None and config.p2p.vpn.firewall and config.p2p.vpn.used


def wants_approved_routes(config: Config) -> bool:
    """Say whether `VpnSettings` accept only approved routes. The node filters them, so that every overlay obeys."""
    return getattr(config.settings.get("p2p.vpn"), "accept_routes", None) == "approved"
