"""The few plugin names and settings that are hard-coded in the core, each with the reason. No I/O.

Elsewhere the core decides by what a provider declares, never by its name. The cloud-config keys `p2p.vpn`, `kubevip`
and `k3s` are parsed in `config/`, because a file is valid without the plugins. `tests/test_plugin_names.py` lists the
other formats that contain such a name.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

from kairos_core.config import Config
from kairos_core.config.sections import P2P
from kairos_core.hookspecs import Feature
from kairos_core.interfaces.job import ReservedPort
from kairos_core.net.vpn_settings import VpnSettings
from kairos_core.registry.providers import Kind, Provider

DEFAULT_OFFERS = {Kind.TRANSPORT: "tls", Kind.LEDGER_STORE: "sqlite", Kind.ENGINE: "k3s"}
"""The providers used if the configuration names none. If a default is not installed, the only installed one is used.

A provider cannot declare itself the default: installing a plugin must not change a node's transport or Kubernetes.
"""

OWN_FEATURES: Mapping[tuple[Kind, str], Feature] = {
    (Kind.NETWORK, "vpn"): "overlay",
    (Kind.NETWORK, "wireguard"): "overlay",
    (Kind.NETWORK, "kubevip"): "elastic-ip",
    (Kind.DISCOVERY, "dht"): "global-discovery",
    (Kind.DISCOVERY, "relay"): "relaying",
    (Kind.DISCOVERY, "portmap"): "port-mapping",
    (Kind.JOB, "names"): "dns",
}
"""The features of Kairos' own providers, for a plugin whose files are missing.

Among the networks of one feature these names are preferred, for the reason given at DEFAULT_OFFERS.
"""

FIREWALL_PLUGIN = "firewall"
"""The plugin of kairos-core that closes Kubernetes' ports. It is named here because a missing plugin cannot say that it
is essential."""

FIREWALL_JOB = "p2p.vpn.firewall"
"""The job of FIREWALL_PLUGIN."""

ENGINE_FIELD_MANAGERS = ("k0s", "kubeadm")
"""The fixed names in `managedFields` under which Kubernetes distributions install their own add-ons."""

IMAGE_SERVICES = ("k3s", "k3s-agent", "k0scontroller", "k0sworker", "kubelet")
"""The Kubernetes services of the built-in engines. Their logs matter even if the plugin cannot be loaded."""

_DIGEST = "[0-9a-f]" * 64
STATE_FILES = (
    "provider/*.done",  # not the saved cloud-config beside them, without which the agent cannot start again
    "dht-nodes",
    "dht-nodes.new",
    "firewall",
    "firewall-open-ports",
    "fleet/",
    f"images/{_DIGEST}",
    f"images/{_DIGEST}.part",
    "kairos_guests_*",
    "kubevip-manifest-*.yaml",
    "names-used",
    *(f"notify/{'[0-9a-f]' * 16}.{kind}" for kind in ("key", "record")),
    "private-ports",
    "shares-in-use",
    *(f"volumes/{name}/" for name in ("holder", "offsite-spool", "owner", "restic", "target", "transfers")),
    "vpn-exit",
    "vpn-exit-offered",
    "vpn-*.sock",
)
"""The files that the built-in plugins keep in a state directory. A purge deletes them even without the plugins."""

FIXED_STATE_DIRECTORIES = ("engine_k0s", "engine_k3s", "engine_kubeadm")
"""Directories that built-in plugins keep in the default state directory, whichever one the agent uses."""

SAVED_CONFIG_DIRECTORY = "provider"
"""In the default state directory, the copy of the Kairos OS' cloud-config. It has the token, so a purge deletes it."""

SHARED_STATE_DIRECTORIES = ("images", "notify", "provider", "volumes")
"""Directories of built-in plugins in a state directory. The user may keep other data under these names."""

OWN_PLUGINS = (
    *("apps", "cluster_test", "deploy", "discovery_dht", "discovery_mdns", "discovery_portmap", "discovery_relay"),
    *("each", "engine_k0s", "engine_k3s", "engine_kubeadm", "failover", "fleet", "images", "names", "net_kubevip"),
    *("net_vpn", "net_wireguard", "notify", "os_provider", "shares", "store_files", "store_sqlite", "transport_tls"),
    "volumes",
)
"""The directories in the repository's `plugins`. No index has them, so anyone could publish code under their names."""

EARLY_PLUGINS: Mapping[tuple[int, int], tuple[str, ...]] = {
    (0, 2): (
        *("deploy", "discovery_dht", "discovery_mdns", "discovery_portmap", "discovery_relay", "engine_k0s"),
        *("engine_k3s", "engine_kubeadm", "fleet", "names", "net_kubevip", "net_vpn", "net_wireguard", "os_provider"),
        *("shares", "store_files", "store_sqlite", "transport_tls"),
    ),
    (0, 3): ("apps", "images", "volumes"),
    (0, 4): ("failover", "notify"),
    (0, 5): ("cluster_test",),
}
"""The plugins that each release added to the archive. Later releases need no row: they record what they omit."""

RELAY_COMMAND = "relay"
"""The command that `kairos install --relay` installs as a service, and the distribution that provides it."""

USUAL_PORT = 7373
"""The default port of the transport."""


def is_own(distribution: str) -> bool:
    """Return True if a distribution is the core, or one of Kairos' own plugins."""
    prefix, _, name = distribution.lower().replace("-", "_").partition("_")
    return prefix == "kairos" and name in ("core", *OWN_PLUGINS)


def switches(config: Config, p2p: P2P) -> Mapping[Feature, bool]:
    """Return whether each optional feature is enabled in the configuration."""
    return {
        "overlay": p2p.vpn.create,
        "elastic-ip": config.kubevip.enabled,
        "global-discovery": not p2p.disable_dht,
        "relaying": bool(p2p.relays),
        "dns": p2p.dns is not False,
    }


def is_used_by_kubernetes(network: Provider, p2p: P2P) -> bool:
    """Return True if Kubernetes uses this network plugin. With `p2p.vpn.use: false`, it does not use the VPN."""
    return network.feature != "overlay" or p2p.vpn.use


def runs_over_overlay(config: Config) -> bool:
    """Return True if Kubernetes runs over the VPN."""
    return config.p2p is not None and config.p2p.vpn.used


def core_blocks(config: Config) -> Mapping[str, object]:
    """Return the configuration sections that are parsed without any plugin, by key."""
    return {"p2p": config.p2p, "kubevip": config.kubevip, "k3s": config.k3s, "k3s-agent": config.k3s_agent}


def has_ranges_in_plugin(config: Config) -> bool:
    """Return True if the pod and service CIDRs are in a configuration section that only a plugin parses."""
    return config.p2p is not None and config.p2p.plugins.engine not in (None, "k3s")


def elastic_ips(config: Config) -> list[str]:
    """Return the configured elastic IPs: none, one, or one of each IP version."""
    return (config.kubevip.eip or "").split(",") if config.kubevip.enabled else []


def neighbour_elastic_ips(config: Config) -> list[str]:
    """Return the elastic IPs that neighbours on the LAN must resolve; empty if they are announced by BGP."""
    return [] if getattr(config.settings.get("kubevip"), "is_routed", False) else elastic_ips(config)


def overlay_port(config: Config) -> int:
    """Return the VPN's configured UDP port, or 0 if none is set. All VPN plugins share the section `VpnSettings`."""
    settings = config.settings.get("p2p.vpn")
    return getattr(settings, "port", 0) if getattr(settings, "create", False) else 0


def network_ports(config: Config) -> list[ReservedPort]:
    """Return the ports of the transport and of the VPN, unless the agent chooses free ones."""
    ports = []
    transport = getattr(config.settings.get("p2p.transport"), "port", None)
    if transport != 0:
        ports += [ReservedPort(f"{transport or USUAL_PORT}/{protocol}", "gossip") for protocol in ("tcp", "udp")]
    if vpn := overlay_port(config):
        ports.append(ReservedPort(f"{vpn}/udp", "the VPN"))
    return ports


def overlay_settings(config: Config) -> VpnSettings | None:
    """Return the VPN's settings, or None if this machine creates no VPN."""
    settings = config.settings.get("p2p.vpn")
    return settings if isinstance(settings, VpnSettings) and settings.create else None


def lan_metrics_port(config: Config) -> int:
    """Return the TCP port on which Prometheus scrapes this machine from outside the VPN, or 0 if there is none."""
    settings: Any = config.settings.get("p2p.metrics")
    if settings is None or not settings.enable:
        return 0
    vpn = overlay_settings(config)
    if not settings.address:  # the node's own address
        return 0 if vpn and vpn.use else int(settings.port)
    address = ip_address(settings.address)
    return 0 if address.is_loopback or (vpn and address in vpn.pool) else int(settings.port)


def uses_multicast_dns(config: Config) -> bool:
    """Return True if this machine looks for others by mDNS, which needs a port of its own in the firewall."""
    chosen = config.p2p.plugins.discovery if config.p2p is not None else ()
    return "p2p.mdns" in config.settings and (chosen is None or "mdns" in chosen)


def wants_firewall(config: Config) -> bool:
    """Return True unless the settings rule out the firewall, which allows Kubernetes' ports only through the VPN."""
    return config.p2p is not None and config.p2p.vpn.firewall is not False and config.p2p.vpn.used


def has_default_firewall(config: Config) -> bool:
    """Return True if no setting says whether the firewall is on."""
    return config.p2p is not None and config.p2p.vpn.firewall is None


def added_api_names(config: Config) -> list[str]:
    """Return the names and addresses that the user has added to the certificate of k3s' API server."""
    return re.findall(r"--tls-san[= ](\S+)", " ".join(config.k3s.args))


def without_network_defaults(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Turn off what only a `p2p` block could turn off: the names, and the filter for the applications' ports."""
    changed = dict(settings)
    for section, key in (("p2p", "dns"), ("p2p.apps", "private")):
        if hasattr(settings.get(section), key):
            changed[section] = replace(settings[section], **{key: False})
    return changed


def wants_approved_routes(config: Config) -> bool:
    """Return True if this node accepts only approved subnet routes. The core filters them, for every VPN plugin."""
    return getattr(config.settings.get("p2p.vpn"), "accept_routes", None) == "approved"
