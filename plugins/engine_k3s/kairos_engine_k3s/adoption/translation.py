"""Translates a running k3s into Kairos settings for its machine, and removes from its files what Kairos now sets."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import yaml

from kairos_core import EngineError, interface_addresses
from kairos_core.host.lan_addresses import default_interface, lan_addresses
from kairos_core.yaml.parsers import yaml_events
from kairos_core.yaml.verbatim import dump_line, load_verbatim
from kairos_engine_k3s.adoption.installation import Installation, variable_of
from kairos_engine_k3s.adoption.node import Node
from kairos_engine_k3s.adoption.unit import UNITS, Line
from kairos_engine_k3s.arguments import SHORT
from kairos_engine_k3s.launch import HOME
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.installed_files import Disk

SET_BY_KAIROS = ("cluster-init", "node-ip", "node-name", "server", "token", "token-file", "with-node-id")
"""The flags that would override those of Kairos, and so break restores, new masters and new tokens."""

VARIABLES_OF_KAIROS = frozenset(filter(None, map(variable_of, SET_BY_KAIROS)))

_REPLACED_SETTINGS = frozenset(
    ("Delegate", "Description", "Documentation", "Environment", "EnvironmentFile", "ExecStart", "KillMode", "Type")
)
"""The settings of a unit that Kairos' own unit replaces. So it does with the section [Install]."""

_USUAL_LINES = re.compile(
    r"(After|Wants)=network-online\.target|ExecStartPre=-?/(usr/)?sbin/modprobe (br_netfilter|overlay)|"
    r"LimitNOFILE=1048576|(LimitNPROC|LimitCORE|TasksMax)=infinity|TimeoutStartSec=0|Restart=always|RestartSec=5s|"
    r"(User|Group)=root"
)
"""The lines that k3s' installer writes, and that Kairos' unit has or implies."""

_OF_AGENTS = re.compile(
    r"node-.*|kubelet-arg|kube-proxy-arg|flannel-(iface|conf|cni-conf)|image-(credential-provider-.*|service-endpoint)|"
    r"config|container-runtime-endpoint|data-dir|debug|default-runtime|disable-default-registry-endpoint|docker|"
    r"lb-server-port|nonroot-devices|pause-image|prefer-bundled-bin|private-registry|protect-kernel-defaults|"
    r"resolv-conf|selinux|snapshotter|airgap-extra-registry|alsologtostderr|log|v|vmodule|bind-address|enable-pprof"
)
"""The flags of a server that it needs as a worker too. Source: docs.k3s.io, cli/agent."""

DROP_IN = "10-adopted.conf"

WORKER_CONFIG = f"{HOME.settings}/as-worker.yaml"
"""Replaces a server's configuration files if it becomes a worker: `k3s agent` does not start with a server's keys."""


@dataclass(frozen=True, slots=True)
class Addresses:
    """This machine's addresses: the interface of each one, and those among which Kairos would choose the node's.

    `default_interface` has the default route.
    """

    interfaces: Mapping[str, str]
    candidates: Sequence[str]
    default_interface: str | None = None

    @classmethod
    def read(cls) -> Addresses:
        interfaces = {str(each.own.ip): each.interface for each in interface_addresses()}
        return cls(interfaces, [each.host for each in lan_addresses() if ":" not in each.host], default_interface())


def settings_for(installation: Installation, node: Node, addresses: Addresses) -> dict[str, Any]:
    """Return the settings with which Kairos starts the same node, in either role. They contain secrets."""
    flags = [each for each in installation.given if each.name not in SET_BY_KAIROS]
    flags += _pinned(installation, node, addresses)
    is_server = installation.launch.is_server
    of_agents = [each for each in flags if not is_server or _OF_AGENTS.fullmatch(each.name)]
    of_servers = [each for each in flags if each.name != "disable-apiserver-lb"]
    environment = installation.unit.environment
    variables = {name: value for name, value in environment.items() if name not in VARIABLES_OF_KAIROS}
    agents_variables = dict(variables)
    if _has_keys_of_servers(installation):
        of_agents = [*(each for each in of_agents if each.name != "config"), Argument("config", WORKER_CONFIG)]
        agents_variables.pop("K3S_CONFIG_FILE", None)
    return {
        "hostname": node.name,
        "k3s": {"args": _quoted(of_servers), "env": variables},
        "k3s-agent": {"args": _quoted(of_agents), "env": agents_variables},
    }


def node_addresses(installation: Installation, node: Node) -> list[str]:
    """Return the value of --node-ip that keeps the node, and its member of etcd, where they are."""
    # etcd uses the first one, while the Node lists them in the order of the pods' networks.
    if given := [each.strip() for value in installation.values("node-ip") for each in value.split(",") if each.strip()]:
        return given
    # k3s also lists an IPv6 address that no pod uses. It would not survive the provider's next change of the prefix.
    ipv4 = [each for each in node.addresses if ":" not in each]
    return ipv4 if ipv4 and not node.has_ipv6_pods else list(node.addresses)


def changed_files(installation: Installation, disk: Disk) -> dict[str, str | None]:
    """Return the new text of each file that would override Kairos, or None to remove it. Raises EngineError."""
    changes: dict[str, str | None] = {}
    for file in installation.config_files:
        text = disk.read(file) or ""
        if (edited := without_keys(file, text)) != text:
            changes[file] = edited
    if _has_keys_of_servers(installation):
        changes[WORKER_CONFIG] = _worker_config(installation)
    changes |= dict.fromkeys(movable_drop_ins(installation))
    if lines := list(kept_lines(installation)):
        text = f"# These settings are from {installation.unit.name}.service, as it was before Kairos.\n"
        text += "".join(f"{line.section}\n{line.key}={line.value}\n" for line in lines)
        changes |= {f"{UNITS}/{name}.service.d/{DROP_IN}": text for name in ("k3s", "k3s-agent")}
    return changes


def movable_drop_ins(installation: Installation) -> list[str]:
    """Return the drop-ins that the administrator has written for only this service."""
    unit = installation.unit
    return [file for file in unit.files[1:] if file.startswith(f"{UNITS}/{unit.name}.service.d/")]


def own_lines(installation: Installation) -> list[Line]:
    """Return the unit's settings that end with the adoption, unless they are written again."""
    files = (installation.unit.files[0], *movable_drop_ins(installation))
    return [line for line in installation.unit.lines if line.file in files and line.section != "[Install]"]


def kept_lines(installation: Installation) -> Iterator[Line]:
    """Yield the settings that Kairos' unit lacks, such as After=tailscaled.service."""
    kept: list[Line] = []
    for line in own_lines(installation):
        is_usual = _USUAL_LINES.fullmatch(f"{line.key}={line.value}")
        overrides = is_usual and line.key not in ("After", "Wants", "ExecStartPre")
        resets = line.key.startswith("Exec") and not line.value  # in the new drop-in, it would drop Kairos' commands
        if overrides or resets:
            kept = [each for each in kept if each.key != line.key]
        elif not is_usual and line.key not in _REPLACED_SETTINGS:
            kept.append(line)
    yield from kept


def without_keys(file: str, text: str) -> str:
    """Return a configuration file of k3s with comments in place of the keys that Kairos sets. Raises EngineError."""
    lines = text.splitlines(keepends=True)
    try:
        for key, span in reversed(list(_keys(text))):
            if _is_set_by_kairos(key):
                lines[span] = [f"# Kairos sets {key}. Its earlier value is in the copy that ends in .before-kairos.\n"]
        edited = "".join(lines)
        wanted = {key: value for key, value in (load_verbatim(text) or {}).items() if not _is_set_by_kairos(key)}
        is_right = edited == text or (load_verbatim(edited) or {}) == wanted
    except yaml.YAMLError:  # it has lost an anchor or a brace. The parser's message may quote a secret
        is_right = False
    if not is_right:
        raise EngineError(f"cannot edit {file}. Write each key on a line of its own, without braces or anchors")
    return edited


def _keys(text: str) -> Iterator[tuple[str, slice]]:
    """Yield each key of a YAML mapping, and the lines that it takes with its value. Raises yaml.YAMLError."""
    items: list[list[Any]] = []  # the events of each key and each value
    depth = 0
    for event in yaml_events(text):
        if depth == 1 and isinstance(event, yaml.NodeEvent):
            items.append([event])
        elif depth > 1:
            items[-1].append(event)
        depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
    for (key, *_), value in zip(items[::2], items[1::2], strict=False):
        # The end of a block has no text, and its place is that of the next key.
        marks = [each.end_mark for each in (key, *value) if each.end_mark.index > each.start_mark.index] or [
            key.end_mark
        ]
        yield getattr(key, "value", ""), slice(key.start_mark.line, marks[-1].line + bool(marks[-1].column))


def _has_keys_of_servers(installation: Installation) -> bool:
    names = (each.name for each in installation.configured if each.name not in SET_BY_KAIROS)
    return installation.launch.is_server and not all(map(_OF_AGENTS.fullmatch, names))


def _worker_config(installation: Installation) -> str:
    values: dict[str, list[str | None]] = {}
    for each in installation.configured:
        if _OF_AGENTS.fullmatch(each.name) and each.name not in SET_BY_KAIROS:
            values.setdefault(each.name, []).append(each.value)
    lines = (f"{name}: {dump_line(each if len(each) > 1 else each[0])}\n" for name, each in values.items())
    return "".join(["# If this machine becomes a worker, k3s reads this file in place of config.yaml.\n", *lines])


def _is_set_by_kairos(key: object) -> bool:
    name = str(key).removesuffix("+")
    return SHORT.get(name, name) in SET_BY_KAIROS


def _pinned(installation: Installation, node: Node, addresses: Addresses) -> Iterator[Argument]:
    """Yield the present value of each flag for which Kairos could choose another one than k3s has."""
    # A machine's only address is left open, so that the node still follows a new lease from DHCP.
    own = node_addresses(installation, node)
    if installation.value("node-ip") or own != list(addresses.candidates):
        yield Argument("node-ip", ",".join(own))
    # Kairos gives flannel the interface of the node's address. By itself, it takes that of the default route.
    tunnel = addresses.interfaces.get(node.flannel_address) or addresses.default_interface
    if tunnel not in (None, addresses.interfaces.get(own[0])) and not installation.value("flannel-iface"):
        yield Argument("flannel-iface", tunnel)
    external = ",".join(installation.values("node-external-ip")).partition(",")[0]
    if external and installation.launch.is_server and not installation.value("advertise-address"):
        yield Argument("advertise-address", external)


def _quoted(flags: Sequence[Argument]) -> list[str]:
    return [shlex.quote(str(each)) for each in flags]
