"""The reasons not to adopt a machine's k3s. Each names the flag or the file."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address

from kairos_engine_k3s.adoption.installation import Installation
from kairos_engine_k3s.adoption.node import Node
from kairos_engine_k3s.adoption.translation import (
    VARIABLES_OF_KAIROS,
    Addresses,
    kept_lines,
    node_addresses,
    own_lines,
)
from kairos_engine_k3s.adoption.unit import UNITS, Line, parse_variables
from kairos_engine_k3s.arguments import ADDING, parse_arguments
from kairos_engine_k3s.binary import find_program
from kairos_engine_k3s.registries import REGISTRIES
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.installed_files import Disk

_PARTIAL = "runs only a part of a server"
_TAILSCALE = "lets k3s start Tailscale, and so choose the node's address"
_FLAGS = {
    "cluster-reset": "resets etcd at each start",
    "cluster-secret": "has a second kind of token",
    "datastore-endpoint": "has an external database",
    "disable-agent": _PARTIAL,
    "disable-apiserver": _PARTIAL,
    "disable-controller-manager": _PARTIAL,
    "disable-etcd": _PARTIAL,
    "disable-scheduler": _PARTIAL,
    "flannel-external-ip": "connects its nodes by their external addresses, and Kairos would use the internal ones",
    "rootless": "runs without root",
    "vpn-auth": _TAILSCALE,
    "vpn-auth-file": _TAILSCALE,
}

_HARMLESS = re.compile(
    r"After|Before|BindsTo|Conflicts|OnFailure|PartOf|Requires|Requisite|Wants|(Requires|Wants)MountsFor|"
    r"(Assert|Condition|CPU|IO|Limit|Log|Memory|OOM|Restart|Standard|StartLimit|Syslog|Timeout)\w*|"
    r"AllowedCPUs|ExecCondition|ExecReload|ExecStartPre|ExecStartPost|ManagedOOM\w*|Nice|Slice|TasksMax|UMask|X-.*"
)
"""The settings of a unit that work beside those of Kairos. An ExecStopPost=, for example, often kills the pods."""

_LONGEST_NAME = 64
"""Characters in the setting `hostname`, which gets the name of the Node."""

_MASK = "********"
_CLOCK_ERROR = 2.0
"""Seconds by which a file may look newer than the k3s that has read it."""


def refusals_of_files(installation: Installation, disk: Disk) -> Iterator[str]:
    """Yield the reasons that follow from this machine's files."""
    unit = installation.unit
    yield from (f"it {why} (--{flag})" for flag, why in _FLAGS.items() if installation.value(flag))
    for file in installation.config_files:
        if file.endswith("/50-rancher.yaml"):
            yield f"Rancher manages it, and would write {file} again"
    if installation.value("flannel-iface").startswith("edgevpn"):
        yield "its addresses belong to EdgeVPN, and would end with it (--flannel-iface)"
    if _option(installation, "kubelet-arg", "cloud-provider") == "external":
        yield "a cloud's controller chooses its addresses (--kubelet-arg=cloud-provider=external)"
    if _option(installation, "kube-apiserver-arg", "etcd-servers"):
        yield "it has an external database (--kube-apiserver-arg=etcd-servers)"
    for each in installation.given:
        if each.name in ADDING and each.value is None:
            yield f"the value of --{each.name} looks like a flag. Write --{each.name}=VALUE in {unit.name}.service"
    program = find_program(disk.root)
    if program is None or disk.path(unit.command[0]).resolve() != (disk.root / program).resolve():
        yield f"{unit.name}.service starts {unit.command[0]}, but Kairos would use {program or '/usr/local/bin/k3s'}"
    yield from _refusals_of_unit(installation, disk)
    yield from _refusals_of_variables(installation, disk)


def refusals_of_node(installation: Installation, node: Node, addresses: Addresses) -> Iterator[str]:
    """Yield the reasons that follow from this machine's Node."""
    if not node.is_ready:
        yield f"its Node {node.name} is not Ready"
    if len(node.name) > _LONGEST_NAME:
        yield f"the name of its Node has more than {_LONGEST_NAME} characters (--node-name)"
    if reason := _refusal_of_addresses(installation, node, addresses):
        yield reason
    if differing := _differing_flags(installation, node):
        yield f"k3s runs with other flags than its files have ({', '.join(differing)}). {_restart(installation)}"


def refusals_of_changes(installation: Installation, unix_started: float, disk: Disk) -> Iterator[str]:
    """Yield a reason if the next start would bring a change that the running k3s has never had."""
    unit = installation.unit
    registries = installation.value("private-registry") or REGISTRIES
    changed = []
    for file in (*unit.files, *unit.variable_files, *installation.config_files, registries):
        with suppress(FileNotFoundError):
            if disk.path(file).stat().st_mtime > unix_started + _CLOCK_ERROR:
                changed.append(file)
    if changed:
        yield f"{', '.join(changed)} changed after k3s started. {_restart(installation)}"


def refusals_of_version(installation: Installation, node: Node, version: str) -> Iterator[str]:
    """Yield a reason if the next start would be an upgrade. `version` is that of the binary."""
    if version != node.version:
        program = installation.unit.command[0]
        yield f"{program} is {version}, but the running k3s is {node.version}. {_restart(installation)}"


def _option(installation: Installation, flag: str, key: str) -> str:
    """Return the last value of a component's option, which k3s accepts with dashes too."""
    options = dict(value.lstrip("-").partition("=")[::2] for value in installation.values(flag))
    return options.get(key, "")


def _refusal_of_addresses(installation: Installation, node: Node, addresses: Addresses) -> str:
    own = node_addresses(installation, node)
    if not node.addresses or not own:
        return f"its Node {node.name} has no InternalIP"
    for address in own:
        if _canonical(address) not in addresses.interfaces:
            return f"none of its interfaces has the address {address} of its Node (--node-ip)"
    if installation.launch.is_server and node.etcd_address not in ("", _canonical(own[0])):
        return f"etcd knows it as {node.etcd_address}, and would not accept it at {own[0]} (--node-ip)"
    return "" if installation.value("node-ip") else _refusal_of_chosen_addresses(installation, own, addresses)


def _refusal_of_chosen_addresses(installation: Installation, own: Sequence[str], addresses: Addresses) -> str:
    """Return a reason if the addresses that k3s has chosen by itself must not be written into --node-ip."""
    advice = f"Set --node-ip to the machine's own address. {_restart(installation)}"
    if ":" in own[0] and any(":" not in each for each in own):  # k3s has given etcd the second one
        return f"its pods prefer IPv6, but k3s has chosen its addresses with IPv4 first. {advice}"
    usual = {addresses.interfaces.get(each): each for each in addresses.candidates}
    if ":" not in own[0] and usual.get(addresses.interfaces[own[0]], own[0]) != own[0]:
        return f"its Node has a second address of an interface ({own[0]}), which may be a virtual IP. {advice}"
    return ""


def _canonical(address: str) -> str:
    try:
        return str(ip_address(address))
    except ValueError:
        return address


def _refusals_of_unit(installation: Installation, disk: Disk) -> Iterator[str]:
    unit = installation.unit
    service = installation.launch.service
    for line in kept_lines(installation):
        if not _HARMLESS.fullmatch(line.key):
            yield f"Kairos cannot keep {line.key}= in {line.file}"
        elif line.key == "ExecStartPre":
            for file in filter(line.value.__contains__, (*unit.variable_files, *installation.config_files)):
                yield f"ExecStartPre= in {line.file} may write {file} at each start, and Kairos would not follow it"
    own = own_lines(installation)
    for line in unit.lines:
        if line not in own and _overrides_kairos(line):
            yield f"{line.key}= in {line.file} would override Kairos. Move it to {UNITS}/{unit.name}.service.d"
    if unit.value("KillMode") != "process":
        yield f"a restart would stop its pods, because {unit.name}.service lacks KillMode=process"
    for name in sorted({"k3s", "k3s-agent", "k3s-node"} - {unit.name}):
        links = disk.path(UNITS).glob(f"*.wants/{name}.service")
        if any(link.is_symlink() for link in links) and disk.path(f"{UNITS}/{name}.service").is_file():
            yield f"{name}.service would start a second k3s at the next boot. First run: systemctl disable {name}"
    if unit.name != service:
        for path in sorted(disk.path(f"{UNITS}/{service}.service.d").glob("*.conf")):
            file = f"/{path.relative_to(disk.root)}"
            yield f"Kairos names its unit {service}.service, so the unused {file} would apply. Remove that file"


def _overrides_kairos(line: Line) -> bool:
    """Return True if this line of a drop-in that stays, such as one for all services, would change how k3s starts."""
    if line.key == "Environment":  # Kairos' file of variables overrides it
        return any(f"{name}=" in line.value for name in VARIABLES_OF_KAIROS)
    return line.key in ("EnvironmentFile", "ExecStart")


def _refusals_of_variables(installation: Installation, disk: Disk) -> Iterator[str]:
    """Check the files that Kairos' unit reads before its own variables."""
    unit = installation.unit
    launch = installation.launch
    overridden = {"K3S_TOKEN", "K3S_NODE_NAME", *(() if launch.is_server else ("K3S_URL",))}
    for file in (f"/etc/default/{launch.service}", f"/etc/sysconfig/{launch.service}"):
        names = parse_variables(file, disk.read(file) or "").keys() - overridden
        if unused := sorted(names - unit.environment.keys()):
            yield f"Kairos' unit reads {file}, so its unused {unused[0]} would apply. Remove that variable"
        elif lasting := sorted(names & VARIABLES_OF_KAIROS):
            yield f"{lasting[0]} in {file} would stay in force. Move it to {UNITS}/{unit.name}.service.env"


def _differing_flags(installation: Installation, node: Node) -> list[str]:
    """Compare the files with the running k3s, which also shows if Kairos has misread them.

    k3s reads its configuration files itself, and skips the keys that it does not know. So only their names count.
    """
    if not node.words:
        return []
    flags = set(_running_flags(node.words))
    known = {each.name for each in (*installation.given, *installation.configured)}
    masked = {each.name for each in flags if each.value == _MASK}
    unknown = {each.name for each in flags if each.name and each.name not in known}
    missing = {each.name for each in installation.given if each not in flags and each.name not in masked}
    return sorted(f"--{name}" for name in unknown | missing)


def _running_flags(words: Sequence[str]) -> tuple[Argument, ...]:
    """Parse the Node's arguments, in which `--debug=true` and `--kubelet-arg=--v=2` have become two words each."""
    joined: list[str] = []
    for word in words:
        last = joined[-1] if joined else ""
        lacks_value = last.startswith("--") and "=" not in last and word not in ("server", "agent")
        if lacks_value and (last[2:] in ADDING or not word.startswith("-")):
            joined[-1] += f"={word}"
        else:
            joined.append(word)
    return parse_arguments(map(shlex.quote, joined))


def _restart(installation: Installation) -> str:
    command = f"systemctl daemon-reload; systemctl restart {installation.unit.name}"
    return f"First restart it, and check the cluster: {command}"
