"""Creates and enters namespaces with util-linux. See unshare(1), nsenter(1) and namespaces(7).

Each set of namespaces is held by a process that exits when its stdin closes. So nothing outlives a lab, even after
SIGKILL: the kernel closes the pipe, and when process 1 of a pid namespace exits, it kills all others in it.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import tempfile
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from kairos_core.errors import KairosError

_PROGRAMS = {
    "ip": "iproute2",
    "nft": "nftables",
    "mount": "mount",
    "hostname": "hostname",
    "unshare": "util-linux",
    "nsenter": "util-linux",
}
_TUN = "/dev/net/tun"

START_TIMEOUT = 120.0
"""Seconds in which namespaces must be ready. It takes less than one on an idle host."""

EXIT_TIMEOUT = 300.0
"""Seconds in which a process must exit after a signal. It exceeds every orderly shutdown, and only ends a hang."""

NO_CGROUPS = "cannot create cgroups in /sys/fs/cgroup. In a container, use: docker run --privileged --cgroupns=host"

CGROUP_V2 = "/sys/fs/cgroup/init.scope/cgroup.procs"
CGROUPS_V1 = "/sys/fs/cgroup/*/cgroup.procs"
"""The files for joining a machine's cgroups: the v2 file if it exists, else the v1 files."""

_JOIN = f"""
if [ -e {CGROUP_V2} ]; then echo 0 >{CGROUP_V2}; else for each in {CGROUPS_V1}; do echo 0 >"$each"; done; fi
exec nsenter --target=1 --cgroup -- "$@"
"""
JOIN_CGROUP = ("/bin/sh", "-ec", _JOIN, "nsenter")
"""The prefix that runs a command in those cgroups and their namespace. The cgroups come first: from inside a
namespace, the kernel moves no process that is outside its root. Source: cgroup-v2.rst, "Delegation Containment"."""


class LabError(KairosError):
    """The lab cannot be created on this host, or one of its commands failed."""


@dataclass(frozen=True, slots=True)
class Output:
    """The result of a command: its exit code (negative: killed by that signal) and its output."""

    code: int
    stdout: str
    stderr: str


def check_requirements(*, tunnel: bool) -> None:
    """Raise LabError if a required command is missing, naming its package, or if /dev/net/tun is unusable."""
    missing = {program: package for program, package in _PROGRAMS.items() if shutil.which(program) is None}
    if missing:
        packages = " ".join(sorted(set(missing.values())))
        raise LabError(
            f"the test lab needs the commands {', '.join(missing)}. Install them: apt-get install {packages}"
        )
    if tunnel and not os.access(_TUN, os.R_OK | os.W_OK):
        reason = "is missing" if not os.path.exists(_TUN) else f"may not be opened by user {os.geteuid()}"
        raise LabError(
            f"the test lab needs {_TUN} for the VPN, but the device {reason}. Run as root, or run this once as root: "
            f"mkdir -p /dev/net; [ -e {_TUN} ] || mknod {_TUN} c 10 200; chmod 0666 {_TUN}"
        )


def check_containers(*, rootless: bool) -> None:
    """Raise LabError with the reason if machines cannot run containers or systemd here."""
    if rootless:
        raise LabError("simulated machines with containers or systemd need root. Run the command with sudo")
    root = Path("/sys/fs/cgroup")
    if not any(os.access(group / "cgroup.procs", os.W_OK) for group in (root, root / "memory")):
        raise LabError(NO_CGROUPS)
    directory = tempfile.gettempdir()
    if subprocess.check_output(["stat", "--file-system", "--format=%T", directory]).strip() == b"overlayfs":
        raise LabError(f"{directory} is on overlayfs, which cannot hold the machines' disks. Set TMPDIR to a volume")


@dataclass(slots=True)
class Namespaces:
    """A set of namespaces and the process that keeps them alive. `pid` is the host PID of their init process."""

    pid: int
    rootless: bool
    _holder: asyncio.subprocess.Process

    @classmethod
    async def make(cls, command: Sequence[str], *, rootless: bool) -> Namespaces:
        """Start the process that creates and holds the namespaces. It runs a script that prints `ready PID`.

        Raises LabError with the command's output if it exits before that.
        """
        holder = await asyncio.create_subprocess_exec(
            *command, stdin=PIPE, stdout=PIPE, stderr=PIPE, start_new_session=True
        )
        assert holder.stdout is not None
        try:
            async with _time_limit(START_TIMEOUT, "the namespaces were not ready"):
                word, _, pid = (await holder.stdout.readline()).decode().partition(" ")
                if word != "ready":
                    raise LabError(await _refusal(holder, rootless))
        except BaseException:
            with suppress(ProcessLookupError):
                holder.kill()
            async with _time_limit(EXIT_TIMEOUT, "unshare did not exit"):
                await holder.communicate(b"")
            raise
        return cls(int(pid), rootless, holder)

    def has_own(self, kind: str) -> bool:
        """Return True if the namespace of the given kind (such as `cgroup`) is not shared with the current process."""
        return os.readlink(f"/proc/{self.pid}/ns/{kind}") != os.readlink(f"/proc/self/ns/{kind}")

    def enter(self, *kinds: str) -> list[str]:
        """Return a command prefix that enters these namespaces (`net`, `mount`, `pid` …)."""
        user = ["--user", "--preserve-credentials"] if self.rootless else []
        return ["nsenter", f"--target={self.pid}", *user, *(f"--{kind}" for kind in kinds)]

    def paths(self, *kinds: str) -> list[str]:
        """Return the files that setns(2) needs to join these namespaces (`net`, `mnt` …), in joining order."""
        return [f"/proc/{self.pid}/ns/{kind}" for kind in (*(["user"] if self.rootless else []), *kinds)]

    def proceed(self) -> None:
        """Let the waiting script in these namespaces continue, by sending it a line."""
        assert self._holder.stdin is not None
        self._holder.stdin.write(b"\n")

    async def ended(self) -> None:
        """Wait until the init process (PID 1) of these namespaces exits by itself."""
        await self._holder.wait()

    async def close(self, *, at_once: bool = False) -> None:
        """Stop all processes in these namespaces, and wait until they have exited. May be called twice.

        `at_once` kills it like a power cut. Otherwise its script runs to the end. Raises LabError.
        """
        if at_once and self._holder.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)
        async with _time_limit(EXIT_TIMEOUT, f"the namespaces of process {self.pid} did not end"):
            await self._holder.communicate(b"")  # closes its standard input


@asynccontextmanager
async def _time_limit(seconds: float, failure: str) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise LabError(f"{failure} within {seconds:g} s") from None


async def _refusal(holder: asyncio.subprocess.Process, rootless: bool) -> str:
    _, stderr = await holder.communicate(b"")
    reason = " ".join(stderr.decode(errors="replace").split()) or f"exit code {holder.returncode}"
    if rootless:
        return (
            f"cannot create a lab as user {os.geteuid()}: {reason}. Run as root, or allow user namespaces: "
            "sysctl user.max_user_namespaces=10000, kernel.unprivileged_userns_clone=1 (Debian), "
            "kernel.apparmor_restrict_unprivileged_userns=0 (Ubuntu)"
        )
    return (
        f"cannot create namespaces: {reason}. Root lacks the required capabilities: "
        "in a container, start it with CAP_SYS_ADMIN and CAP_NET_ADMIN (docker run --privileged)"
    )


async def run(
    command: Sequence[str],
    *,
    stdin: str | None = None,
    env: Mapping[str, str] | None = None,
    timeout: float = 30.0,
) -> Output:
    """Run a command to completion and return its output. Raises LabError after `timeout` seconds."""
    process = await asyncio.create_subprocess_exec(
        *command,
        stdin=DEVNULL if stdin is None else PIPE,
        stdout=PIPE,
        stderr=PIPE,
        env=env,
        start_new_session=True,
    )
    try:
        async with asyncio.timeout(timeout):
            stdout, stderr = await process.communicate(None if stdin is None else stdin.encode())
    except BaseException as error:
        # The command has its own session, so this also kills the child of nsenter.
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        async with _time_limit(EXIT_TIMEOUT, f"{_shown(command)} did not exit"):
            await process.communicate()
        if isinstance(error, TimeoutError):
            raise LabError(f"{_shown(command)} did not finish within {timeout:g} s") from None
        raise
    return Output(process.returncode or 0, stdout.decode(errors="replace"), stderr.decode(errors="replace"))


async def must_run(command: Sequence[str], *, stdin: str | None = None, timeout: float = 30.0) -> str:
    """Run a command that has to succeed and return its standard output. Raises LabError with its error output."""
    output = await run(command, stdin=stdin, timeout=timeout)
    if output.code:
        raise LabError(f"{_shown(command)} failed ({output.code}): {' '.join(output.stderr.split()) or 'no output'}")
    return output.stdout


def _shown(command: Sequence[str]) -> str:
    # Arguments may hold a secret, so show only the executable and its first argument.
    programs = [word for word in command if not word.startswith("-") and word not in ("nsenter", *JOIN_CGROUP)]
    return " ".join(Path(word).name for word in programs[:2])
