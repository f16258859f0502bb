"""Turns the service that Kairos has written for k3s into one like that of k3s' installer. Blocks.

The installer replaces the unit and its variables at each upgrade, so these get only what the owner's first command
gives them. All other flags go into a configuration file, and all other variables into a drop-in. No flag of a list is
in both places, because k3s would add them up. Source: k3s-io/k3s, pkg/configfilearg/parser.go.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import PurePath
from typing import Any

from kairos_core.system.files import is_present, sync_to_disk
from kairos_core.yaml.verbatim import as_go_reads, dump_line, load_verbatim
from kairos_engine_k3s.adoption.first_command import InstallerCommand, copy_of, edited_configuration, text_of
from kairos_engine_k3s.adoption.plain_settings import PlainSettings, kairos_drop_in, moved, plain_settings
from kairos_engine_k3s.adoption.record import Record
from kairos_engine_k3s.adoption.translation import DROP_IN, SET_BY_KAIROS, WORKER_CONFIG
from kairos_engine_k3s.adoption.unit import UNITS
from kairos_engine_k3s.arguments import ADDING, ADDRESS_LISTS, take_secrets
from kairos_engine_k3s.launch import AGENT_TOKEN, HOME
from kairos_sdk.host.trees import remove_if_empty
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

REPEAT_FIRST_COMMAND = "To upgrade, repeat your first installer command"

_SETTINGS = "zz-from-kairos.yaml"
"""k3s reads it after the user's files."""

_ADDED_VARIABLES = "from-kairos.env"

_SAVED = f"{HOME.state}/plain-files.json"
"""Has the files until they are all written, because they replace those from which they were made."""

_LONGEST_COMMAND = 500
"""Characters of a command in the result. `kairos deploy` cuts off a long line, and half a command would lose flags."""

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

_VARIABLES = """\
# The variables that Kairos has added or changed. They override those from k3s' installer.
[Service]
EnvironmentFile={file}
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlainFiles:
    """The files of a service that needs no Kairos. `result` says where the settings are, and how to upgrade."""

    service: str
    written: Sequence[File] = field(repr=False)
    removed: Sequence[str]
    result: str


def plan_plain_files(service: str, disk: Disk) -> PlainFiles:
    """Return what replaces Kairos' files of a service, and save it for a repeated call. Raises EngineError."""
    if is_half_written(service, disk):
        saved = json.loads(disk.read(_SAVED) or "")
        return PlainFiles(**saved | {"written": [File(**each) for each in saved["written"]]})
    record = Record.read(disk)
    settings = plain_settings(service, record, disk)
    file = f"{settings.now.config_files[0]}.d/{_SETTINGS}"
    program = PurePath("/", PurePath(settings.now.unit.command[0]).relative_to(disk.root))
    line = settings.command.shell_line(str(program.parent)) if settings.reason else ""
    restored = _restored_configuration(record, disk) if record and settings.has_first_command else {}
    keys = _keys(settings, is_restored=bool(restored))
    earlier = restored.pop(file).content if file in restored else disk.read(file)
    written = [
        *_moved_files(disk),
        File(file, _header(line) + _as_yaml(keys, as_go_reads(load_verbatim(earlier or "")) or {})),
        *restored.values(),
        *_drop_ins(settings, disk),
        *_unit_files(settings.command, str(program), disk),
    ]
    plain = PlainFiles(
        service=settings.command.service,
        written=written,
        removed=[name for name in _unused(settings, record, disk) if name not in {each.path for each in written}],
        result=_result(settings, file, line),
    )
    disk.write(File(_SAVED, json.dumps(asdict(plain))))
    return plain


def is_half_written(service: str, disk: Disk) -> bool:
    """Return True if `write_plain_files` has begun, and the agent has not written its own files again since."""
    return disk.read(_SAVED) is not None and disk.read(kairos_drop_in(service)) is None


def write_plain_files(plain: PlainFiles, disk: Disk) -> None:
    """Replace Kairos' files. This may be repeated. Raises EngineError, OSError."""
    # The drop-in goes first: while it exists, all the files that `plan_plain_files` reads are unchanged.
    _remove(kairos_drop_in(disk.state().service), disk)
    for file in plain.written:
        disk.write(file)
    for name in plain.removed:
        _remove(name, disk)


def passwords_drop_in(service: str, passwords: str) -> File:
    """Return the drop-in that lets a server start although its agent token has changed. See `Launch.passwords`."""
    text = _PASSWORDS.format(file=json.dumps(passwords))
    return File(f"{UNITS}/{service}.service.d/10-passwords.conf", text, 0o644)


def _remove(name: str, disk: Disk) -> None:
    """`Disk.remove` would put the owner's copy in the file's place."""
    path = disk.path(name)
    if is_present(path):
        path.unlink()
        sync_to_disk(path.parent)
    if path.parent.name.endswith(".service.d"):
        remove_if_empty(path.parent)


def _moved_files(disk: Disk) -> Iterator[File]:
    for name in disk.state().files:
        if name.startswith(f"{HOME.state}/") and name.endswith((".pem", ".yaml")):
            yield File(moved(name), moved(disk.read(name) or ""))


def _restored_configuration(record: Record, disk: Disk) -> dict[str, File]:
    """Return the owner's configuration files with the keys that the adoption has removed, unless one was edited."""
    names = edited_configuration(record)
    if any(disk.read(name) != record.changes[name] or disk.read(copy_of(name)) is None for name in names):
        return {}
    return {name: File(name, disk.read(copy_of(name)) or "", disk.path(name).stat().st_mode & 0o777) for name in names}


def _keys(settings: PlainSettings, *, is_restored: bool) -> dict[str, list[str]]:
    """Return the values for Kairos' configuration file. An empty list cancels a key of the owner's files."""
    command = settings.command
    keys = _values(command.lacking(settings.flags))
    wanted = _values(settings.flags)
    on_command_line = _values(take_secrets(command.flags)[0])
    in_force = _values(settings.now.configured)
    # Ansible writes the removed keys again, even if they are not restored.
    for name, values in _values(command.configured).items():
        if name in in_force:
            continue
        if is_restored and wanted.get(name) == values:
            keys.pop(name, None)
        else:
            keys[name] = [] if name in on_command_line else wanted.get(name, [])
    return keys


def _values(flags: Iterable[Argument]) -> dict[str, list[str]]:
    values: dict[str, list[str]] = {}
    for each in flags:
        values.setdefault(each.name, []).append(text_of(each))
    return values


def _header(line: str) -> str:
    upgrade = "".join(f"# {each}\n" for each in f"To upgrade: {line}".splitlines()) if line else ""
    return f"# The settings with which Kairos ran k3s, except those in its unit.\n{upgrade}"


def _as_yaml(keys: Mapping[str, list[str]], earlier: Mapping[str, Any]) -> str:
    """`earlier` is the file of an earlier hand-back. A key with a plus adds to the values of other files."""
    document = dict(earlier)
    for name, values in keys.items():
        if name in ADDING | ADDRESS_LISTS and name not in SET_BY_KAIROS:
            document[f"{name}+"] = [*(each for each in document.get(f"{name}+", ()) if each not in values), *values]
        else:
            document.pop(f"{name}+", None)
            document[name] = values[0] if len(values) == 1 else values
    return "".join(f"{key}: {dump_line(value)}\n" for key, value in document.items())


def _drop_ins(settings: PlainSettings, disk: Disk) -> Iterator[File]:
    launch = settings.now.launch
    directory = f"{UNITS}/{settings.command.service}.service.d"
    lines = disk.read(f"{UNITS}/{launch.service}.service.d/{DROP_IN}")
    if lines and settings.command.service != launch.service:
        yield File(f"{directory}/{DROP_IN}", lines)
    if launch.is_server and disk.environment().get(AGENT_TOKEN):  # also if it is dropped now
        yield passwords_drop_in(settings.command.service, launch.passwords)
    if added := settings.added_variables:
        file = f"{directory}/{_ADDED_VARIABLES}"
        yield File(file, _as_variables(added))
        yield File(f"{directory}/10-variables.conf", _VARIABLES.format(file=file), 0o644)


def _unit_files(command: InstallerCommand, program: str, disk: Disk) -> Iterator[File]:
    unit = f"{UNITS}/{command.service}.service"
    for name in (f"{unit}.env", unit):  # the adoption has not copied a unit whose name Kairos does not use
        if name not in disk.state().files and (text := disk.read(name)):
            yield File(copy_of(name), text)
    flags, secrets = take_secrets(command.flags)  # every user can read the unit
    yield File(f"{unit}.env", _as_variables({**command.variables, **secrets}))
    start = " \\\n    ".join(map(_as_word, (program, command.subcommand, *map(str, flags))))
    yield File(unit, _UNIT.format(type="notify" if command.subcommand == "server" else "exec", command=start), 0o644)


def _unused(settings: PlainSettings, record: Record | None, disk: Disk) -> Iterator[str]:
    """Yield Kairos' files for systemd, and those that the adoption has written for another role or name."""
    yield from (name for name in disk.state().files if name.startswith(f"{UNITS}/{settings.now.unit.name}.service"))
    in_use = (f"{UNITS}/{settings.command.service}.service.d/{DROP_IN}", settings.now.config_files[0])
    for name, text in record.changes.items() if record else ():
        if name.endswith((DROP_IN, WORKER_CONFIG)) and name not in in_use and disk.read(name) == text:
            yield name


def _result(settings: PlainSettings, file: str, line: str) -> str:
    service = settings.command.service
    sentences = [f"k3s runs as a plain {service}.service, with more settings in {file}"]
    if settings.added_variables:
        sentences[0] += f" and {UNITS}/{service}.service.d/{_ADDED_VARIABLES}"
    if settings.constants:
        sentences.append(f"It keeps {' and '.join(settings.constants)}, even if that address changes")
    if not settings.reason:
        sentences.append(REPEAT_FIRST_COMMAND)
    elif not line:
        sentences.append(settings.reason)
    elif len(line) > _LONGEST_COMMAND:
        sentences.append(f"{settings.reason}. To upgrade, run the command at the top of {_SETTINGS}")
    else:
        sentences.append(f"{settings.reason}. To upgrade, run: {line}")
    return ". ".join(sentences)


def _as_word(text: str) -> str:
    """Quote a word of ExecStart=. Source: systemd.syntax(7), whose escapes include those of JSON."""
    word = text if re.fullmatch(r"[\w=:,./-]+", text, re.ASCII) else json.dumps(text, ensure_ascii=False)
    return word.replace("%", "%%").replace("$", "$$")


def _as_variables(variables: Mapping[str, str]) -> str:
    escaped = {name: re.sub(r'([\\"$`])', r"\\\1", value) for name, value in variables.items()}
    return "".join(f'{name}="{value}"\n' for name, value in escaped.items())
