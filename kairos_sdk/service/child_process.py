"""Supervises a service as a child process, for containers and labs that have no init system.

The service runs in its own session and outlives the agent: after a kill -9, the next agent finds it by its pid file and
adopts it instead of starting a second one. A shell writes the pid file and then execs the binary, so the service never
runs without the file. A crash leaves the file; a deliberate stop removes it. The file contains /proc/PID/stat, whose
start time distinguishes the process from a later one with the same pid. Source: proc(5), pidfd_open(2).
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import select
import shlex
import shutil
import signal
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.interfaces import Exits
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.host.linux import pidfd_open, spawn_in_session
from kairos_sdk.service.definition import LOG_LIMIT, File, Home, Service, log_file
from kairos_sdk.service.environment import parse_environment
from kairos_sdk.service.installed_files import under_root
from kairos_sdk.service.log_parser import START_MARK
from kairos_sdk.service.state_cache import parse_identity, process_identity
from kairos_sdk.service.supervisor import Supervisor, read_tail, search_log_file, tail_command

BACK_OFF = (1.0, 2.0, 4.0, 8.0, 15.0, 30.0)
"""Seconds to wait before each successive restart; the last value applies to all further ones.

Longer waits delay recovery. Shorter ones load the machine, because each start of Kubernetes uses seconds of CPU.
"""

STEADY = 60.0
"""Seconds of uptime after which the restart back-off is reset."""

STOP_TIMEOUT = 30.0
"""Seconds that a service has to exit after SIGTERM before it is killed."""

PID_TIMEOUT = 5.0
"""Seconds to wait for the pid of a service that another supervisor is starting, before treating it as not started."""

_log = logging.getLogger(__name__)
_WRAPPER = 'read -r line < /proc/$$/stat && printf "%s\\n" "$line" > "$0" && exec "$@"'
_PASSED_ON = ("PATH", "HOME", "LANG")


class ChildProcess(Supervisor):
    """Runs services as child processes. Pids are stored in /run/kairos, logs in /var/log, commands in state files."""

    def __init__(self, home: Home, root: Path = Path("/"), back_off: Sequence[float] = BACK_OFF) -> None:
        self._home = home
        self._root = root
        self._back_off = tuple(back_off)
        self._watchers: dict[str, asyncio.Task[None]] = {}
        self._children: dict[str, int] = {}  # our children, known before the pid file is written
        self._exits: dict[str, Exits] = {}

    def files(self, service: Service, program: str) -> tuple[File, ...]:
        argv = [program, *service.arguments]
        if service.backdated:
            backdate = replace(service, backdated=str(under_root(self._root, service.backdated))).backdate_command
            argv = ["/bin/sh", "-c", f'{shlex.join(backdate)}; exec "$@"', "sh", *argv]
        command = json.dumps(argv, indent=1) + "\n"
        return (
            File(f"{self._home.state}/{service.name}.json", command, 0o600),
            self.environment_file(service, f"{self._home.settings}/{service.name}.env"),
            *self.proxy_files(service),
        )

    async def start(self, service: str) -> None:
        watcher = self._watchers.get(service)
        if watcher is None or watcher.done():
            pid = self._pid(service) or self._spawn(service)
            self._watchers[service] = asyncio.create_task(self._watch(service, pid))

    async def restart(self, service: str) -> None:
        await self.stop(service)
        await self.start(service)

    async def stop(self, service: str) -> None:
        watcher = self._watchers.pop(service, None)
        if watcher is not None:
            watcher.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await watcher
        pid = self._pid(service)
        if pid is not None:
            await _terminate(pid)
        self._children.pop(service, None)
        self._exits.pop(service, None)
        self._pid_file(service).unlink(missing_ok=True)

    async def is_running(self, service: str) -> bool:
        return self._pid(service) is not None

    async def is_stopped(self, service: str) -> bool:
        return not self._pid_file(service).exists()

    async def process_id(self, service: str) -> int | None:
        return self._pid(service)

    async def log(self, service: str) -> str:
        return await asyncio.to_thread(read_tail, self._log_file(service))

    async def search_log(self, service: str, text: str) -> list[str]:
        return await asyncio.to_thread(search_log_file, self._log_file(service), text)

    def log_command(self, service: str, lines: int, *, follow: bool) -> tuple[str, ...]:
        return tail_command(self._log_file(service), lines, follow=follow)

    async def exits(self, service: str) -> Exits:
        return self._exits.get(service, Exits())

    async def _watch(self, service: str, pid: int) -> None:
        """Restart the service whenever it crashes. The delay grows with each crash, and resets after a stable run."""
        clock = asyncio.get_running_loop().time
        failures = 0
        while True:
            started = clock()
            await self._wait_and_rotate_log(service, pid)
            status = _reap(pid)
            self._children.pop(service, None)
            failures = 0 if clock() - started >= STEADY else failures
            await asyncio.sleep(self._back_off[min(failures, len(self._back_off) - 1)])
            failures += 1
            await self._wait_for_other_supervisor(service)
            if not self._pid_file(service).exists():
                return  # stopped deliberately by another supervisor on this machine
            if restarted := self._pid(service):  # deliberately, by another supervisor
                pid = restarted
                continue
            try:
                pid = self._spawn(service)
                self._exits[service] = Exits((await self.exits(service)).count + 1, status)
            except EngineError as error:
                _log.error("%s", error)

    async def _wait_for_other_supervisor(self, service: str) -> None:
        """Wait while another process, such as `kairos engine restart`, is starting the same service.

        The pid file is empty until the new process has written it: a second process started now would be unsupervised.
        """
        file = self._pid_file(service)
        pause = 0.05
        for _ in range(int(PID_TIMEOUT / pause)):
            if not file.exists() or read_or_empty(file):
                return
            await asyncio.sleep(pause)

    async def _wait_and_rotate_log(self, service: str, pid: int) -> None:
        """Wait for a process to exit, and rotate its log meanwhile."""
        while not await _wait_for_exit(pid, timeout=60.0):
            await asyncio.to_thread(_rotate_log, self._log_file(service))

    def _spawn(self, service: str) -> int:
        """Start the process from the files of the service; return its pid. Raises EngineError."""
        log = self._log_file(service)
        pid_file = self._pid_file(service)
        try:
            for file in (log, pid_file):
                file.parent.mkdir(parents=True, exist_ok=True)
            _rotate_log(log)
            pid_file.touch(mode=0o600)
            argv = json.loads(under_root(self._root, f"{self._home.state}/{service}.json").read_text())
            given = parse_environment(under_root(self._root, f"{self._home.settings}/{service}.env").read_text())
            kept = {name: os.environ[name] for name in _PASSED_ON if name in os.environ}
            output = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            try:
                os.write(output, f"{START_MARK}{service} ---\n".encode())
                os.truncate(pid_file, 0)  # so that another supervisor does not see the old pid and start it too
                command = ["/bin/sh", "-c", _WRAPPER, str(pid_file), *argv]
                self._children[service] = spawn_in_session(command, kept | given, output)
            finally:
                os.close(output)
            return self._children[service]
        except OSError as error:
            raise EngineError(f"cannot start {service}: {error.strerror}: {error.filename}") from None

    def _pid(self, service: str) -> int | None:
        """Return the pid of the service if it runs."""
        child = self._children.get(service)
        if child is not None:  # not reaped yet, so the pid cannot have been reused
            return child if process_identity(child) else None
        saved = parse_identity(read_or_empty(self._pid_file(service)))
        current = process_identity(saved[0]) if saved else None
        return saved[0] if saved and current == saved else None

    def _pid_file(self, service: str) -> Path:
        return under_root(self._root, f"/run/kairos/{service}.pid")

    def _log_file(self, service: str) -> Path:
        return under_root(self._root, log_file(service))


async def _wait_for_exit(pid: int, timeout: float) -> bool:
    """Wait for any process to exit, even one that is not our child. Return False after `timeout` seconds."""
    try:
        descriptor = pidfd_open(pid)
    except ProcessLookupError:
        return True
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()
    loop.add_reader(descriptor, ended.set)
    try:
        async with asyncio.timeout(timeout):
            await ended.wait()
    except TimeoutError:
        return bool(select.select([descriptor], [], [], 0)[0])
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)
    return True


def _reap(pid: int) -> int | None:
    """Return the exit code of a process that has exited, or minus its signal; None if that is unknown."""
    try:
        reaped, status = os.waitpid(pid, os.WNOHANG)
    except ChildProcessError:  # an adopted process is init's child, which reaps it
        return None
    return os.waitstatus_to_exitcode(status) if reaped else None


async def _terminate(pid: int) -> None:
    """Send SIGTERM, then SIGKILL, to this process only. Its containers keep running, as with KillMode=process."""
    for number, timeout in ((signal.SIGTERM, STOP_TIMEOUT), (signal.SIGKILL, 5.0)):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
        if await _wait_for_exit(pid, timeout):
            _reap(pid)
            return
    raise EngineError(f"process {pid} does not exit after SIGKILL: it is blocked in the kernel. Reboot.")


def _rotate_log(log: Path) -> None:
    """Rotate a large log to `.1` by copying and truncating it, because the service keeps the file open."""
    with contextlib.suppress(FileNotFoundError):
        if log.stat().st_size > LOG_LIMIT:
            shutil.copyfile(log, log.with_name(f"{log.name}.1"))
            os.truncate(log, 0)
