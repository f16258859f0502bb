"""A lab machine, with its own network, host name, process tree and disk. It runs the host's programs."""

from __future__ import annotations

import asyncio
import ctypes
import os
import secrets
import signal
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from copy import copy
from enum import StrEnum
from pathlib import Path

from kairos_testing.lab import systemd, without_ipv6
from kairos_testing.lab.file_system import FileSystem
from kairos_testing.lab.forks import Followed, ForkServer
from kairos_testing.lab.link import Link, ipv4_of, ipv6_of
from kairos_testing.lab.namespaces import JOIN_CGROUP, NO_CGROUPS, LabError, Namespaces, Output, run
from kairos_testing.lab.process import Process

_INIT = Path(__file__).with_name("machine.sh")
_CLONE_NEWNET = 0x40000000  # linux/sched.h

_HIDE_IPV6 = """
echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6
mount -t tmpfs -o ro none /proc/sys/net/ipv6
"""


class Kind(StrEnum):
    """The capability level of a lab machine. Each level can run everything that the previous level can."""

    PLAIN = "plain"
    CONTAINERS = "containers"
    SYSTEMD = "systemd"


class Machine:
    """A machine that runs commands and can be switched on and off. Created by `Lab.add`.

    Its disk, which survives a power cut, holds /etc/kairos, /etc/rancher, /var/lib/kairos, /var/lib/rancher, /var/log
    and $HOME. The rest of /etc and /var/lib, and /run, /proc and /sys, are private but lost at a power cut. Everything
    else, including /tmp, is the host's. A machine for containers also has its own cgroups, /opt, /usr/libexec,
    /usr/local/bin and /usr/local/share, and keeps these directories and all of /etc and /var/lib over a power cut.

    `power_on` calls the functions in `before_init`, which can mount file systems before systemd starts, and then those
    in `on_boot`, which start services in place of an init system.

    Without `has_ipv6`, the machine acts as if it was booted with `ipv6.disable=1`: it has no IPv6 addresses, routes or
    sysctls, and none of its processes can open an IPv6 socket. Change that attribute only while the machine is off.
    """

    def __init__(  # noqa: PLR0913 - only the lab calls it
        self,
        name: str,
        link: Link,
        directory: Path,
        environment: Mapping[str, str],
        forks: ForkServer | None = None,
        *,
        kind: Kind = Kind.PLAIN,
    ) -> None:
        self.kind = kind
        self.has_ipv6 = True
        self.before_init: list[Callable[[Machine], Awaitable[None]]] = []
        self.on_boot: list[Callable[[Machine], Awaitable[None]]] = []
        self.name = name
        self.link = link
        self.directory = directory
        self.ipv4 = ipv4_of(link.host)
        self.ipv6 = ipv6_of(link.host)
        self.machine_id = secrets.token_hex(16)
        self._environment = dict(environment)
        self._forks = forks
        self._namespaces: Namespaces | None = None
        self.has_cgroups = False
        self._within: tuple[str, ...] = ()
        self._processes: list[Process] = []
        for part in ("disk", "scratch", "log"):
            (directory / part).mkdir(parents=True)

    def __repr__(self) -> str:
        return f"Machine({self.name}, {self.ipv4})"

    @property
    def pid(self) -> int:
        """The pid of the machine's process 1, as seen from outside the lab. Raises LabError if it is off."""
        return self._on.pid

    def path(self, inside: str) -> Path:
        """Return the path of a machine's file (`/var/lib/kairos/x`) as seen from outside the lab."""
        return Path(f"/proc/{self.pid}/root{inside}")

    def inside(self, namespace: str) -> Machine:
        """Return a copy of this machine object that runs commands in one of its network namespaces, such as a pod's."""
        pod = copy(self)
        pod._within = ("ip", "netns", "exec", namespace)
        return pod

    async def power_on(self) -> None:
        """Start the machine with its existing disk, and connect it to the network. Raises LabError."""
        if self._namespaces is not None:
            return
        hub = self.link.hub
        unshare = ["unshare", "--net", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child"]
        init = ["sh", str(_INIT), self.name, self.machine_id, str(self.directory), self.ipv4, self.kind]
        self._namespaces = await Namespaces.make(
            [*self._kernel(), *hub.enter("pid"), "--", *unshare, "--", *init], rootless=hub.rootless
        )
        self.has_cgroups = self._namespaces.has_own("cgroup")
        await self.link.wire(self._namespaces)
        if not self.has_ipv6:
            await self.run("sh", "-ec", _HIDE_IPV6)
        for prepare in self.before_init:
            await prepare(self)
        if self.kind is Kind.SYSTEMD:
            if not self.has_cgroups:  # systemd would take over the host's cgroups
                raise LabError(NO_CGROUPS)
            systemd.configure(self.path("/etc/systemd"), self._environment)
            self._namespaces.proceed()
            await self._wait_for_systemd()
        for start in self.on_boot:
            await start(self)

    async def _wait_for_systemd(self) -> None:
        """Wait until systemd accepts commands and journald runs. Other units may still be starting. Raises LabError."""
        try:
            async with asyncio.timeout(systemd.BOOT_TIMEOUT):
                while not self.path("/run/systemd/private").exists():
                    if not self.path("/run").exists():
                        raise LabError(f"{self.name}: systemd exited while booting")
                    await asyncio.sleep(0.02)
                await self.run("systemctl", "start", "basic.target", timeout=systemd.BOOT_TIMEOUT)
        except TimeoutError:
            raise LabError(f"{self.name}: systemd did not boot within {systemd.BOOT_TIMEOUT:g} s") from None

    async def power_off(self) -> None:
        """Cut the power: all processes are killed immediately, and the disk is kept. Raises LabError."""
        if self._namespaces is not None:
            with suppress(LabError):  # the link was already deleted
                await self.link.down()  # a busy kernel lets the namespace answer for a while after its last process
            with suppress(LabError):  # it has no freezer
                await self.resume()  # with cgroup v1, a frozen process does not die
            await self._namespaces.close(at_once=True)
            self._namespaces = None
        await asyncio.gather(*(process.wait_for_exit() for process in self._processes))
        self._processes.clear()

    async def freeze(self) -> None:
        """Stop all processes until `resume`, as `docker pause` does. Needs `containers=True`. Raises LabError."""
        self._set_freezer(version_1="FROZEN", version_2="1")

    async def resume(self) -> None:
        """Let the processes of a frozen machine go on. Raises LabError."""
        self._set_freezer(version_1="THAWED", version_2="0")

    def _set_freezer(self, *, version_1: str, version_2: str) -> None:
        """Source: the kernel's admin-guide/cgroup-v1/freezer-subsystem.rst, and `cgroup.freeze` in cgroup-v2.rst."""
        if not self.has_cgroups:  # it sees the host's
            raise LabError(f"{self.name} has no cgroups of its own. Use a lab with containers=True")
        root = self.path("/sys/fs/cgroup")
        try:
            if (root / "cgroup.freeze").exists():
                (root / "cgroup.freeze").write_text(version_2)
            else:
                (root / "freezer/freezer.state").write_text(version_1)
        except OSError as error:
            raise LabError(f"{self.name}: cannot use the cgroup freezer: {error.strerror}") from None

    async def reboot(self, timeout: float = 120.0) -> None:
        """Let systemd stop all units, then start the machine again. Raises LabError."""
        if self.kind is not Kind.SYSTEMD:
            raise LabError(f"{self.name} has no init system. Use power_off and power_on, or a lab with systemd=True")
        os.kill(self.pid, signal.SIGRTMIN + 5)  # starts reboot.target, see systemd(1)
        try:
            await asyncio.wait_for(self._on.ended(), timeout)
        except TimeoutError:
            raise LabError(f"{self.name} did not shut down within {timeout:g} s") from None
        await self.power_off()
        await self.power_on()

    def extend_path(self, *directories: str) -> None:
        """Append directories to the PATH of later commands. Services get them at the next boot."""
        self._environment["PATH"] = ":".join((self._environment["PATH"], *directories))

    def command_line(self, *command: str, env: Mapping[str, str] | None = None) -> list[str]:
        """Return a command line that runs a program on this machine from any process of the same user.

        The environment is part of it, so it must hold no secret.
        """
        variables = [f"{name}={value}" for name, value in {**self._environment, **(env or {})}.items()]
        return ["env", "-i", *variables, *self._enter(), *self._within, *command]

    async def start(self, *command: str, env: Mapping[str, str] | None = None, log: str = "") -> Process:
        """Start a command. `log` is the name of its log file, and defaults to the name of the executable."""
        command = (*self._within, *command)
        name = Path(command[len(self._within)]).name
        variables = {**self._environment, **(env or {})}
        file = self.directory / "log" / f"{log or name}.log"
        if forks := self._forks_of(command):
            with file.open("ab") as output:
                fork = forks.start(self._places, command, variables, output, output, has_ipv6=self.has_ipv6)
                process = Process(name, file, Followed(fork))
        else:
            process = await Process.spawn(self._enter(), command, file, variables)
        self._processes.append(process)
        return process

    async def run(
        self, *command: str, check: bool = True, env: Mapping[str, str] | None = None, timeout: float = 30.0
    ) -> Output:
        """Run a command to completion. Raises LabError on a timeout, or if `check` is set and the command fails."""
        variables = {**self._environment, **(env or {})}
        command = (*self._within, *command)
        if forks := self._forks_of(command):
            output = await forks.run(self._places, command, variables, timeout, has_ipv6=self.has_ipv6)
        else:
            output = await run([*self._enter(), *command], env=variables, timeout=timeout)
        if check:
            self._require_success(command, output)
        return output

    async def call[T](self, function: Callable[[], T]) -> T:
        """Call a blocking function in the machine's network. This costs far less than a process. Raises LabError."""
        thread = ThreadPoolExecutor(1)  # not the loop's pool: the thread stays in the machine's network
        try:
            await asyncio.wrap_future(thread.submit(_enter_network, self.pid))
            return await asyncio.wrap_future(thread.submit(function))
        finally:
            thread.shutdown(wait=False)

    def file_system(self, directory: str) -> FileSystem:
        """Give a directory a file system of its own from the next boot on, so that it can become full."""
        return FileSystem(self, directory)

    def _require_success(self, command: Sequence[str], output: Output) -> None:
        if output.code:
            said = " ".join((output.stderr or output.stdout).split())
            raise LabError(f"{self.name}: {Path(command[0]).name} failed ({output.code}): {said or 'no output'}")

    @property
    def _on(self) -> Namespaces:
        if self._namespaces is None:
            raise LabError(f"{self.name} is switched off")
        return self._namespaces

    @property
    def _places(self) -> list[str]:
        return self._on.paths("net", "uts", "ipc", "pid", "mnt", *(["cgroup"] if self.has_cgroups else []))

    def _forks_of(self, command: Sequence[str]) -> ForkServer | None:
        return self._forks if self._forks and command[0] in self._forks.programs else None

    def _enter(self) -> list[str]:
        join = JOIN_CGROUP if self.has_cgroups else ()
        return [*self._kernel(), *self._on.enter("net", "mount", "uts", "ipc", "pid"), "--", *join]

    def _kernel(self) -> tuple[str, ...]:
        """Return the command prefix that hides what this machine's kernel lacks. Raises LabError."""
        if self.has_ipv6:
            return ()
        if os.uname().machine not in without_ipv6.SOCKET_CALLS:
            raise LabError(f"the test lab cannot imitate a kernel without IPv6 on {os.uname().machine}")
        return without_ipv6.PREFIX


def _enter_network(pid: int) -> None:
    with Path(f"/proc/{pid}/ns/net").open("rb") as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
