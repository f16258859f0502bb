"""Helpers for OpenRC init scripts (paths, quoting, commands), and the supervisor that runs Kubernetes under OpenRC.

An engine's script follows that of k3s' own installer (install.sh of k3s-io/k3s).
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Container, Sequence
from dataclasses import dataclass
from pathlib import Path

from kairos_core.interfaces import Exits
from kairos_sdk.host.commands import START_STOP_TIMEOUT, Command
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.service.definition import LOG_LIMIT, MARK, File, Home, Service, log_file
from kairos_sdk.service.installed_files import under_root
from kairos_sdk.service.state_cache import StateCache, file_version, process_identity
from kairos_sdk.service.supervisor import Supervisor, read_tail, run_program, search_log_file, tail_command

_DAEMON = '''supervisor=supervise-daemon
name={service}
command={command}
command_args={arguments}
output_log={log}
error_log={log}
pidfile="/run/{service}.pid"'''

_SCRIPT = """#!/sbin/openrc-run
{mark} Arguments: see the {block} block of its configuration.

description="{title}, run by Kairos"
{daemon}
respawn_delay=5
respawn_max=0

depend() {{
    after network-online
    want cgroups
}}
{guard}
set -o allexport
if [ -f /etc/environment ]; then . /etc/environment; fi
. {environment}
set +o allexport
"""

# supervise-daemon keeps the log open, hence copytruncate. Another installer may have left a rule for the same log.
_ROTATION = """{mark}
{log} {{
    size {limit}M
    rotate 1
    copytruncate
    nocompress
    nodateext
    missingok
    ignoreduplicates
}}
"""

# Exit codes of `rc-service NAME status`. Source: openrc-run(8); supervise_status in supervise-daemon.sh.
STARTED = 0
MISSING = 1
STOPPED = 3
UNSUPERVISED = 4
CRASHED = 32

_STATE = "/run/openrc"
_STATES = ("started", "starting", "stopping", "inactive", "failed")
"""The directories below `_STATE` with a link for each service in that state. Source: OpenRC's src/librc/librc.c."""


@dataclass(frozen=True, slots=True)
class Script:
    """The paths of a service's init script, and the commands that act on it. No I/O."""

    service: str

    @property
    def file(self) -> str:
        return f"/etc/init.d/{self.service}"

    @property
    def boot_link(self) -> str:
        """The link that adds the script to the default runlevel, as rc-update(8) creates it."""
        return f"/etc/runlevels/default/{self.service}"

    def log_rotation(self) -> File:
        """Return the logrotate(8) rule for the service's log."""
        rule = _ROTATION.format(mark=MARK, log=log_file(self.service), limit=LOG_LIMIT >> 20)
        return File(f"/etc/logrotate.d/{self.service}", rule, 0o644, restarts=False)

    def start(self) -> Command:
        return Command(("rc-service", self.service, "start"))

    def restart(self) -> Command:
        return Command(("rc-service", self.service, "restart"), timeout=START_STOP_TIMEOUT)

    def stop(self) -> Command:
        return Command(("rc-service", "--ifexists", self.service, "stop"), timeout=START_STOP_TIMEOUT)

    def status(self, accept: Container[int] = (STARTED, MISSING, STOPPED, UNSUPERVISED, CRASHED)) -> Command:
        return Command(("rc-service", self.service, "status"), accept)

    def format_daemon(self, command: str, arguments: Sequence[str]) -> str:
        """Return the lines that make supervise-daemon run `command`, which is shell text, with these arguments.

        OpenRC evaluates `command` and `command_args` in a shell once more, hence two quotings. Source: supervise_start
        in its supervise-daemon.sh.
        """
        return _DAEMON.format(
            service=self.service,
            command=shlex.quote(command),
            arguments=shlex.quote(shlex.join(arguments)),
            log=log_file(self.service),
        )


class OpenRc(Supervisor):
    """Supervises services with OpenRC scripts in /etc/init.d, started in the default runlevel."""

    def __init__(self, home: Home, root: Path = Path("/")) -> None:
        self._home = home
        self._root = root
        self._states: StateCache[int] = StateCache()
        self._runs: dict[str, tuple[_Traces, int]] = {}  # the last run that was seen, and the exits before it

    def files(self, service: Service, program: str) -> tuple[File, ...]:
        environment = f"{self._home.settings}/{service.name}.env"
        return (
            File(Script(service.name).file, format_script(service, program, environment), 0o755),
            self.environment_file(service, environment),
            Script(service.name).log_rotation(),
            *self.proxy_files(service),
        )

    async def start(self, service: str) -> None:
        await run_program("rc-update", "add", service, "default")
        await Script(service).start().run()

    async def restart(self, service: str) -> None:
        await run_program("rc-update", "add", service, "default")
        await Script(service).restart().run()

    async def stop(self, service: str) -> None:
        await Script(service).stop().run()
        await run_program("rc-update", "delete", service, "default", accept=(0, 1))

    async def is_running(self, service: str) -> bool:
        return await self._status(service) == STARTED

    async def is_stopped(self, service: str) -> bool:
        return await self._status(service) == STOPPED

    async def process_id(self, service: str) -> int | None:
        child = _read_traces(self._root, service).child
        return child[0] if child else None

    async def log(self, service: str) -> str:
        return await asyncio.to_thread(read_tail, under_root(self._root, log_file(service)))

    async def search_log(self, service: str, text: str) -> list[str]:
        return await asyncio.to_thread(search_log_file, under_root(self._root, log_file(service)), text)

    def log_command(self, service: str, lines: int, *, follow: bool) -> tuple[str, ...]:
        return tail_command(under_root(self._root, log_file(service)), lines, follow=follow)

    async def exits(self, service: str) -> Exits:
        # A deliberate restart replaces supervise-daemon too. It tells only the system log how its child has ended.
        now = _read_traces(self._root, service)
        before, count = self._runs.get(service, (now, 0))
        if now.supervisor != before.supervisor:
            count = 0
        elif now.child and before.child and now.child != before.child:
            count += 1
        if now.child:
            self._runs[service] = now, count
        return Exits(count)

    async def _status(self, service: str) -> int:
        """Return the exit code of `rc-service NAME status`, which runs only if the code may have changed."""
        if (known := self._states.get(service)) is not None:
            return known
        before = _read_traces(self._root, service)  # before the question, so that a change during it is noticed
        code, _ = await Script(service).status().run()
        is_started = code == STARTED and before.supervisor is not None
        is_stopped = code == STOPPED and under_root(self._root, f"{_STATE}/started").is_dir()
        if is_started or is_stopped:
            self._states.keep(service, code, lambda: _read_traces(self._root, service) == before)
        return code


@dataclass(frozen=True, slots=True, kw_only=True)
class _Traces:
    """The links and the processes from which OpenRC derives the status of a service."""

    links: tuple[object, ...]
    supervisor: tuple[int, int] | None
    child: tuple[int, int] | None


def _read_traces(root: Path, service: str) -> _Traces:
    def process_in(file: str) -> tuple[int, int] | None:
        return process_identity(read_or_empty(under_root(root, file)).strip())

    return _Traces(
        links=tuple(file_version(under_root(root, f"{_STATE}/{state}/{service}")) for state in _STATES),
        supervisor=process_in(f"/run/{service}.pid"),
        child=process_in(f"{_STATE}/options/{service}/child_pid"),
    )


def format_script(service: Service, program: str, environment: str) -> str:
    """Return the text of an engine's init script."""
    # A wait for the mounts would hold up the boot. The agent starts the service once they are there.
    commands = filter(None, (service.mounts_command(waits=False), *service.commands_before_start))
    before = " &&\n    ".join(map(shlex.join, commands))
    return _SCRIPT.format(
        mark=MARK,
        title=service.title,
        block=service.block,
        daemon=Script(service.name).format_daemon(program, service.arguments),
        environment=environment,
        guard=f"\nstart_pre() {{\n    {before}\n}}\n" if before else "",
    )
