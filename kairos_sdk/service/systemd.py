"""Helpers for systemd units (paths, quoting, commands), and the supervisor that runs Kubernetes under systemd.

An engine's unit follows those of the installers of k3s (install.sh of k3s-io/k3s) and k0s.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from kairos_core.interfaces import Exits
from kairos_core.model import Finding, Severity
from kairos_sdk.host.commands import START_STOP_TIMEOUT, Command
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.service.definition import MARK, File, Service
from kairos_sdk.service.installed_files import under_root
from kairos_sdk.service.state_cache import StateCache, file_version, process_identity
from kairos_sdk.service.supervisor import Supervisor

_UNIT = """{mark} Arguments: see the {block} block of its configuration.
[Unit]
Description={title}, run by Kairos
Documentation={documentation}
Wants=network-online.target
After=network-online.target

[Service]
{settings}
[Install]
WantedBy=multi-user.target
"""

_DROP_IN = """{mark} It repeats the unit, which an upgrade of the system can replace.
[Service]
EnvironmentFile=
ExecStartPre=
ExecStart=
{wait}{settings}"""

_OUR_DROP_IN = "00-kairos.conf"
"""It sorts first, so that other drop-ins override it as they override the unit."""

_SETTINGS = """Type={type}
EnvironmentFile=-/etc/default/%N
EnvironmentFile=-/etc/sysconfig/%N
EnvironmentFile={environment}
ExecStartPre=-/sbin/modprobe br_netfilter
ExecStartPre=-/sbin/modprobe overlay
{guard}ExecStart={command}
KillMode=process
Delegate=yes
# A limit other than infinity would cost accounting in the kernel; cgroups limit containers.
LimitNOFILE=1048576
LimitNPROC=infinity
LimitCORE=infinity
TasksMax=infinity
TimeoutStartSec=0
Restart=always
RestartSec=5s
"""

_UNITS = ("etc/systemd/system", "run/systemd/system", "usr/local/lib/systemd/system", "usr/lib/systemd/system")
"""The directories of units and their drop-ins. Source: systemd.unit(5), table 1."""

_RUNNING = ("running", "start", "start-pre", "start-post", "reload", "stop", "stop-sigterm")
"""Values of SubState. A unit that is being stopped has not crashed: this is also the first half of a restart."""

_RESTARTING = ("auto-restart", "auto-restart-queued")
"""Values of SubState between a crash and the next start. From systemd 254 on, the second means a queued start."""

_PROPERTIES = "ActiveState,SubState,UnitFileState,MainPID,Job,NRestarts,ExecMainCode,ExecMainStatus"

_INVOCATIONS = "/run/systemd/units"
"""systemd adds a link here whenever it starts a unit. Source: unit_export_state_files in its src/core/unit.c."""

_COMMAND = re.compile(r"^\s*ExecStart\s*=", re.MULTILINE)

RELOAD = Command(("systemctl", "daemon-reload"))


@dataclass(frozen=True, slots=True)
class Unit:
    """The paths of a service's unit, and the commands that act on it. No I/O."""

    service: str

    def __str__(self) -> str:
        return f"{self.service}.service"

    @property
    def file(self) -> str:
        return f"/etc/systemd/system/{self}"

    @property
    def drop_in(self) -> str:
        """The drop-in with which Kairos repeats an engine's unit."""
        return f"{self.file}.d/{_OUR_DROP_IN}"

    @property
    def boot_link(self) -> str:
        """The link that enables the unit, as `systemctl enable` creates it. Source: systemd.unit(5), [Install]."""
        return f"/etc/systemd/system/multi-user.target.wants/{self}"

    def command(self, *words: str, accept: tuple[int, ...] = (0,)) -> Command:
        """Return the systemctl command with these arguments, followed by the unit's name."""
        return Command(("systemctl", *words, str(self)), accept)

    def show(self, name: str) -> Command:
        """Return the systemctl command that prints the value of one property of the unit."""
        return self.command("show", "-p", name, "--value")

    def stop(self) -> Command:
        """Return the command that stops the unit. Exit code 5: no such unit. Source: systemctl(1)."""
        return Command(("systemctl", "stop", str(self)), (0, 5), START_STOP_TIMEOUT)

    def reset_failed(self) -> Command:
        """Return the command that clears the unit's failures, if the unit is loaded."""
        return self.command("reset-failed", accept=(0, 1))


class Systemd(Supervisor):
    """Supervises services with units in /etc/systemd/system. A start does not wait until the service is ready."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self._states: StateCache[Mapping[str, str]] = StateCache()
        self._last_exits: dict[str, Exits] = {}

    def files(self, service: Service, program: str) -> tuple[File, ...]:
        unit = Unit(service.name).file
        # An image of the Kairos OS has the first two files too, and replaces ours at boot if its own are newer.
        # Source: kairos-io/kairos, immucore/internal/utils/mounts.go (SyncState).
        copy = self.environment_file(service, f"{unit}.d/kairos.env")
        # RequiresMountsFor= would give up after 90 s, and not notice a disk that comes later.
        wait = f"ExecStartPre={format_command(service.mounts_command(waits=True))}\n" if service.mounts else ""
        # Without its interface, k3s hangs in a connection for 10 s, and delays the agent's restart of it.
        wait += f"ExecStartPre=-{format_command(service.interface_command)}\n" if service.interface else ""
        drop_in = _DROP_IN.format(mark=MARK, wait=wait, settings=_format_settings(service, program, copy.path))
        if service.needs_home:
            # Only the drop-in has it: a changed unit would restart Kubernetes when the agent changes its version.
            drop_in += "User=root\n"
        return (
            File(unit, format_unit(service, program), 0o644),
            self.environment_file(service, f"{unit}.env"),
            replace(copy, restarts=False, is_copy=True),
            File(Unit(service.name).drop_in, drop_in, 0o644, restarts=False, is_copy=True),
            *self.proxy_files(service),
        )

    async def start(self, service: str) -> None:
        await self._enable(service)
        await Unit(service).command("start", "--no-block").run()
        self._states.forget(service)

    async def restart(self, service: str) -> None:
        await self._enable(service)
        await Unit(service).reset_failed().run()
        await Unit(service).command("restart", "--no-block").run()
        self._states.forget(service)

    async def stop(self, service: str) -> None:
        await Unit(service).stop().run()
        await Unit(service).command("disable", accept=(0, 1)).run()

    async def mount(self, point: str) -> None:
        # The unit also checks and unlocks the disk. Exit code 5: there is none, as after an edit of fstab.
        code, _ = await Command(("systemctl", "start", "--no-block", point), (0, 5)).run()
        if code:
            await super().mount(point)

    async def is_running(self, service: str) -> bool:
        found = await self._properties(service)
        return found.get("SubState") in _RUNNING or _is_start_queued(found)

    async def is_stopped(self, service: str) -> bool:
        # A crashed unit is "activating" until Restart= starts it again, or "failed".
        found = await self._properties(service)
        is_inactive = found.get("ActiveState") == "inactive" and not _is_start_queued(found)
        return is_inactive or found.get("UnitFileState") == "disabled"

    async def process_id(self, service: str) -> int | None:
        pid = (await self._properties(service)).get("MainPID", "")
        return int(pid) if pid.isdecimal() and pid != "0" else None

    async def log(self, service: str) -> str:
        _, output = await Command(self.log_command(service, 200, follow=False)).run()
        return output

    def log_command(self, service: str, lines: int, *, follow: bool) -> tuple[str, ...]:
        flags = ("--follow",) if follow else ("--no-pager",)
        return ("journalctl", "-u", f"{service}.service", "-o", "cat", "-n", str(lines), *flags)

    async def exits(self, service: str) -> Exits:
        count = _restarts(await self._properties(service))
        last = self._last_exits.get(service)
        return last if last and last.count == count else Exits(count)

    async def _enable(self, service: str) -> None:
        await RELOAD.run()
        await Unit(service).command("enable").run()

    async def _properties(self, service: str) -> Mapping[str, str]:
        """Return the state of a unit. systemctl runs only if the state may have changed."""
        if (known := self._states.get(service)) is not None:
            return known
        unit = Unit(service)
        boot_link = under_root(self._root, unit.boot_link)
        invocations = under_root(self._root, _INVOCATIONS)
        # Before the question, so that a change during it is noticed.
        enabled = file_version(boot_link)
        started = file_version(invocations)
        _, output = await unit.command("show", "-p", _PROPERTIES).run()
        found = dict(line.split("=", 1) for line in output.splitlines() if "=" in line)
        process = process_identity(found.get("MainPID", ""))
        if found.get("SubState") in _RESTARTING:  # the next start erases the status of this exit
            # systemd counts the exit when it queues the job. Source: service_enter_restart in its src/core/service.c.
            count = _restarts(found) if found.get("Job") else _restarts(found) + 1
            self._last_exits[service] = Exits(count, _exit_status(found))
        elif not _restarts(found):
            self._last_exits.pop(service, None)

        def has_same_process() -> bool:
            return file_version(boot_link) == enabled and process_identity(found["MainPID"]) == process

        def is_nothing_started() -> bool:
            return file_version(boot_link) == enabled and file_version(invocations) == started

        if process and found.get("SubState") in ("running", "start"):
            self._states.keep(service, found, has_same_process)
        elif started and found.get("ActiveState") in ("inactive", "failed") and not _is_start_queued(found):
            self._states.keep(service, found, is_nothing_started)
        return found


def _restarts(properties: Mapping[str, str]) -> int:
    """Return how often Restart= has started a unit. `systemctl restart` sets that to 0."""
    return int(properties.get("NRestarts") or 0)


def _exit_status(properties: Mapping[str, str]) -> int | None:
    """Return the exit code of a unit's main process, or minus its signal. ExecMainCode is `si_code` of waitid(2)."""
    code = int(properties.get("ExecMainCode") or 0)
    status = int(properties.get("ExecMainStatus") or 0)
    if code == os.CLD_EXITED:
        return status
    return -status if code in (os.CLD_KILLED, os.CLD_DUMPED) else None


def _is_start_queued(properties: Mapping[str, str]) -> bool:
    """Return True if a unit's start waits for another unit. The wait for the network can take minutes."""
    return properties.get("ActiveState") in ("inactive", "failed") and bool(properties.get("Job"))


def examine_drop_ins(services: Iterable[str], root: Path = Path("/")) -> Finding | None:
    """Return a finding if drop-ins override the command of these services, otherwise None.

    The provider of upstream Kairos writes such an `override.conf`. Source: kairos-io/kairos-sdk,
    machine/systemd/unit.go.
    """
    effective: dict[tuple[str, str], Path] = {}  # among drop-ins of the same name, the first directory wins
    for place in (root / units / f"{service}.service.d" for service in services for units in _UNITS):
        for file in sorted(place.glob("*.conf")):
            effective.setdefault((place.name, file.name), file)
    others = (file for file in effective.values() if file.name != _OUR_DROP_IN)
    files = [str(file) for file in others if _COMMAND.search(read_or_empty(file))]  # maybe only root can read it
    if not files:
        return None
    message = f"{', '.join(files)}: overrides the Kubernetes command, so the arguments from Kairos are ignored"
    fix = f"sed -i '/^ *ExecStart *=/d' {shlex.join(files)}; systemctl daemon-reload; kairos engine restart"
    return Finding("Kubernetes service", Severity.WRONG, message, fix, code="service-overridden", commands=(fix,))


def format_unit(service: Service, program: str) -> str:
    """Return the text of the systemd unit for a service."""
    return _UNIT.format(
        mark=MARK,
        title=service.title,
        documentation=service.documentation,
        block=service.block,
        settings=_format_settings(service, program, f"{Unit(service.name).file}.env"),
    )


def _format_settings(service: Service, program: str, environment: str) -> str:
    return _SETTINGS.format(
        type="notify" if service.notifies else "exec",
        environment=environment,
        guard="".join(f"ExecStartPre={format_command(command)}\n" for command in service.commands_before_start),
        command=format_command((program, *service.arguments)),
    )


def format_command(argv: Sequence[str]) -> str:
    """Quote a command line for ExecStart=, in which a dollar sign begins a variable. Source: systemd.service(5)."""
    return " \\\n    ".join(quote_word(word.replace("$", "$$")) for word in argv)


def quote_word(word: str) -> str:
    """Quote a word of a unit, in which a percent sign begins a specifier. Source: systemd.syntax(7), "Quoting"."""
    literal = word.replace("%", "%%")
    if re.fullmatch(r"[A-Za-z0-9_@%$+=:,./-]+", literal):
        return literal
    return '"' + literal.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'
