"""Reads the pod networks of k3s' flannel, so that a Kairos network plugin (the VPN) can route pod traffic directly.

flannel tells its CNI plugin these networks in a file. k3s writes that file at flannel's path once it knows its subnet
(k3s-io/k3s pkg/agent/flannel/flannel.go, WriteSubnetFile):

    FLANNEL_NETWORK=10.42.0.0/16
    FLANNEL_SUBNET=10.42.1.1/24          the bridge's address in the network of this node's pods
    FLANNEL_IPV6_NETWORK, FLANNEL_IPV6_SUBNET

The backend is a flag of servers; k3s passes it to agents in a separate file (pkg/agent/flannel/setup.go,
createFlannelConf). There an explicit vxlan looks like the default, so a worker also reads `k3s.args` in its
own configuration.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_interface, ip_network

from kairos_core import Attachment, EngineError, PodNetworks, SecretStr
from kairos_engine_k3s.launch import Launch
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.installed_files import Disk

SUBNETS = "/run/flannel/subnet.env"
BACKEND = "agent/etc/flannel/net-conf.json"
_FAMILIES = (("FLANNEL_NETWORK", "FLANNEL_SUBNET"), ("FLANNEL_IPV6_NETWORK", "FLANNEL_IPV6_SUBNET"))
_ROUTED = frozenset({"vxlan", "host-gw"})
"""Flannel backends that a Kairos network can replace. Of the others, one encrypts and one needs Tailscale."""
_VXLAN_PORT = "K3S_FLANNEL_VXLAN_PORT"
_LONGEST = 4096


def pod_networks(disk: Disk, launch: Launch) -> PodNetworks | None:
    """Return flannel's pod networks: None until flannel has started, and empty if the user configures pod routing."""
    interface = argument_value(launch.effective, "flannel-iface")
    if interface is None or not launch.runs_node or _has_custom_routing(launch):
        return PodNetworks()
    backend = _backend(_read(disk, f"{launch.data_directory}/{BACKEND}"))
    if backend is not None and backend not in _ROUTED:
        return PodNetworks()
    text = _read(disk, SUBNETS)
    return parse_subnets(text, interface) if text else None


def stale_files(disk: Disk, launch: Launch) -> tuple[str, ...]:
    """Return the path of flannel's subnet file if the file must be deleted before k3s restarts.

    The file is deleted only if the flannel in k3s will write it again.

    A Node that was deleted may get another pod subnet when it registers again. The kubelet starts pods before flannel
    updates the file, so they would get unreachable addresses. Without the file, the CNI plugin fails and is retried.
    """
    return (SUBNETS,) if runs_flannel(disk, launch) else ()


def runs_flannel(disk: Disk, launch: Launch) -> bool:
    """Return True if k3s has set up its own flannel here, which it does before it starts the kubelet.

    The file also tells a worker whose configuration lacks the flags of the masters.
    """
    return not launch.has_custom_cni and bool(_read(disk, f"{launch.data_directory}/{BACKEND}"))


def backend_and_ranges(disk: Disk, launch: Launch) -> tuple[str, list[str]]:
    """Return the backend that k3s has last configured, as flannel names it, and the ranges of all pods. "" if none."""
    text = _read(disk, f"{launch.data_directory}/{BACKEND}")
    if (backend := _backend(text)) is None:
        return "", []
    settings = json.loads(text)
    families = (("EnableIPv4", "Network"), ("EnableIPv6", "IPv6Network"))
    return backend, [str(settings.get(key)) for switch, key in families if settings.get(switch)]


def tunnel_ports(disk: Disk, launch: Launch, of_masters: Mapping[str, SecretStr]) -> list[int]:
    """Return the UDP ports that flannel is told to use, if any. `of_masters` is the setting `k3s.env`.

    Flannel's file has the port of this k3s release, or the one from a master. The variable tells it before k3s starts.
    """
    variables = (each.get(_VXLAN_PORT) for each in (of_masters, launch.environment))
    texts = [variable.get_secret_value() for variable in variables if variable]
    file = argument_value(launch.effective, "flannel-conf") or f"{launch.data_directory}/{BACKEND}"
    with suppress(ValueError, KeyError, TypeError, AttributeError):
        backend = json.loads(_read(disk, file))["Backend"]
        texts += [str(value) for key, value in backend.items() if "Port" in key]
    return sorted({int(text) for text in texts if re.fullmatch("[1-9][0-9]{0,4}", text) and int(text) < 1 << 16})


def carrier_of(launch: Launch, attachment: Attachment) -> str:
    """Return a sentence that says how pod traffic reaches other nodes.

    Return "" if the VPN cannot route pod traffic, or if this machine runs no pods.
    """
    if not attachment.carries_pods or not launch.runs_node:
        return ""
    if _has_custom_routing(launch) or argument_value(launch.effective, "flannel-iface") != attachment.interface:
        return "pod traffic is routed by flannel or your CNI, as your flags specify"
    if launch.is_server:
        return "the VPN routes pod traffic directly, bypassing flannel's tunnel"
    return "the VPN routes pod traffic directly if the flannel backend is vxlan (the default) or host-gw"


def parse_subnets(text: str, interface: str) -> PodNetworks:
    """Parse the pod networks in flannel's subnet file. Skip a network that does not contain this node's subnet."""
    values = _variables(text[:_LONGEST])
    own = []
    ranges = []
    for wide, narrow in _FAMILIES:
        with suppress(KeyError, ValueError, TypeError):  # TypeError: they are of two families
            whole = ip_network(values[wide])
            share = ip_interface(values[narrow]).network
            if share != whole and share.subnet_of(whole):  # type: ignore[arg-type]
                own.append(str(share))
                ranges.append(str(whole))
    return PodNetworks(interface, tuple(own), tuple(ranges)) if own else PodNetworks()


def _has_custom_routing(launch: Launch) -> bool:
    """Return True if the user's flags configure pod routing that the Kairos VPN must not replace."""
    launch = replace(launch, configured=(*launch.of_masters, *launch.configured))  # these are flags of servers
    backend = argument_value(launch.effective, "flannel-backend")
    return backend not in (None, "host-gw") or launch.is_on("no-flannel") or launch.is_on("flannel-external-ip")


def _read(disk: Disk, name: str) -> str:
    """Return the text of a file, or "" if the file is missing or unreadable.

    Without flannel's files, the VPN leaves the routing of pod traffic to flannel.
    """
    try:
        return disk.read(name) or ""
    except EngineError:
        return ""


def _backend(text: str) -> str | None:
    """Return the backend name in flannel's configuration, or None if k3s has not written that file yet."""
    try:
        document = json.loads(text)
        return str(document["Backend"]["Type"])
    except ValueError, KeyError, TypeError:
        return None


def _variables(text: str) -> Mapping[str, str]:
    pairs = (line.partition("=") for line in text.splitlines())
    return {name.strip(): value.strip() for name, _, value in pairs}
