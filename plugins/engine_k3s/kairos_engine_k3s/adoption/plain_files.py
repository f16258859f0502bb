"""Turns the service that Kairos has written for k3s into one like that of k3s' installer. Blocks.

The flags go into a configuration file, because the installer replaces the unit and its variables at each upgrade.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterable, Mapping
from typing import Any

from kairos_core.yaml.verbatim import as_go_reads, dump_line, load_verbatim
from kairos_engine_k3s.adoption.installation import VARIABLES, Installation
from kairos_engine_k3s.adoption.unit import UNITS, read_unit
from kairos_engine_k3s.arguments import ADDING, SECRET
from kairos_engine_k3s.configuration import USUAL
from kairos_engine_k3s.launch import AGENT_TOKEN, HOME
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

_SETTINGS = "zz-from-kairos.yaml"
"""k3s reads it after the user's files, as it did the command line."""

_MOVED = f"{HOME.settings}/from-kairos"
"""The directory for the certificates and the registries that k3s has read from Kairos' state directory."""

_OF_AGENTS = ("data-dir", "debug", "lb-server-port", "resolv-conf", "selinux", "server", "token", "token-file")
"""The flags with a variable that `k3s agent` has too. It does not start if its configuration has a server's flag."""

_LISTS = ADDING | {"cluster-cidr", "cluster-dns", "node-external-ip", "node-ip", "service-cidr"}
"""The flags whose values on the command line are added to those in the configuration files."""

_UNIT = """\
[Unit]
Description=Lightweight Kubernetes
Documentation=https://k3s.io
Wants=network-online.target
After=network-online.target

[Service]
Type={type}
EnvironmentFile=-/etc/default/%N
EnvironmentFile=-/etc/sysconfig/%N
EnvironmentFile=-/etc/systemd/system/%n.env
ExecStartPre=-/sbin/modprobe br_netfilter
ExecStartPre=-/sbin/modprobe overlay
ExecStart={command}
KillMode=process
Delegate=yes
User=root
LimitNOFILE=1048576
LimitNPROC=infinity
LimitCORE=infinity
TasksMax=infinity
TimeoutStartSec=0
Restart=always
RestartSec=5s

[Install]
WantedBy=multi-user.target
"""

_PASSWORDS = """\
# After a change of the agent token, k3s does not start if this file is newer than its copy in the datastore.
[Service]
ExecStartPre=-/bin/touch -c -d @0 {file}
"""


def write_plain_files(service: str, disk: Disk) -> str:
    """Replace Kairos' files of a service, and return the file that has k3s' settings. Raises EngineError, OSError."""
    unit = f"{UNITS}/{service}.service"
    copies = (f"{unit}.d/00-kairos.conf", f"{unit}.d/kairos.env")
    # The drop-in repeats the unit, and goes last. So it still has the flags if an earlier call was interrupted.
    installation = Installation.of(read_unit(disk, service, [copies[0] if disk.read(copies[0]) else unit]), disk)
    config = installation.config_files[0]
    settings = f"{config}.d/{_SETTINGS}"
    if disk.read(copies[0]) is not None or disk.read(settings) is None:
        for file in _plain_files(installation, config, settings, disk):
            disk.write(file)
    for name in copies:
        disk.remove(name)
    return settings


def _plain_files(installation: Installation, config: str, settings: str, disk: Disk) -> Iterable[File]:
    launch = installation.launch
    unit = f"{UNITS}/{launch.service}.service"
    for name in disk.state().files:
        if name.startswith(f"{HOME.state}/") and name.endswith((".pem", ".yaml")):
            yield File(_moved(name), _moved(disk.read(name) or ""))
    variables = {name: _moved(value) for name, value in disk.environment().items()}
    flags = _take_flags(installation, variables)
    flags += [each for each in installation.given if each.name != "config"]
    # The file is that of an interrupted call, or of the hand-back before this one.
    earlier = as_go_reads(load_verbatim(disk.read(settings) or "")) or {}
    yield File(settings, f"# The settings with which Kairos ran k3s.\n{_moved(_as_yaml(flags, earlier))}")
    if launch.is_server and disk.environment().get(AGENT_TOKEN):
        yield File(f"{unit}.d/10-passwords.conf", _PASSWORDS.format(file=json.dumps(launch.passwords)), 0o644)
    yield File(f"{unit}.env", _as_variables(variables))
    words = [installation.unit.command[0], installation.subcommand]
    if config != USUAL:
        words.append(f"--config={config}")
    command = shlex.join(words).replace("%", "%%").replace("$", "$$")
    yield File(unit, _UNIT.format(type="notify" if launch.is_server else "exec", command=command), 0o644)


def _take_flags(installation: Installation, variables: dict[str, str]) -> list[Argument]:
    """Remove the variables that stand for flags, and return those flags that are set in no other way."""
    is_server = installation.launch.is_server
    found = {flag: variables.pop(name, "") for flag, name in VARIABLES.items() if is_server or flag in _OF_AGENTS}
    if is_server and installation.value("etcd-s3"):  # other programs may read these too, so they stay
        found |= {flag: variables.get(name, "") for flag, name in SECRET.items() if flag.startswith("etcd-s3")}
    is_set = {"config", *(each.name for each in (*installation.configured, *installation.given))}
    return [Argument(flag, value) for flag, value in found.items() if value and flag not in is_set]


def _moved(text: str) -> str:
    return text.replace(f"{HOME.state}/", f"{_MOVED}/")


def _as_yaml(flags: Iterable[Argument], earlier: Mapping[str, Any]) -> str:
    """A key with a plus adds to the values of other files. Source: docs.k3s.io, installation/configuration."""
    values: dict[str, list[str]] = {}
    for each in flags:
        values.setdefault(each.name, []).append("true" if each.value is None else each.value)
    document = dict(earlier)
    for name, given in values.items():
        if name in _LISTS:
            document[f"{name}+"] = [*(each for each in document.get(f"{name}+", ()) if each not in given), *given]
        else:
            document[name] = given if len(given) > 1 else given[0]
    return "".join(f"{key}: {dump_line(value)}\n" for key, value in document.items())


def _as_variables(variables: Mapping[str, str]) -> str:
    escaped = {name: re.sub(r'([\\"$`])', r"\\\1", value) for name, value in variables.items()}
    return "".join(f'{name}="{value}"\n' for name, value in escaped.items())
