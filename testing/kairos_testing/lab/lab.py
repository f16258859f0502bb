"""The lab: test machines on one Linux bridge, with support for network partitions."""

from __future__ import annotations

import asyncio
import fcntl
import os
import shutil
import sysconfig
import tempfile
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from types import TracebackType

from kairos_testing.isolation import ISOLATED
from kairos_testing.lab.forks import ForkServer
from kairos_testing.lab.link import HUB_HOST, Link, ipv4_of, ipv6_of
from kairos_testing.lab.machine import Kind, Machine
from kairos_testing.lab.namespaces import NO_CGROUPS, LabError, Namespaces, check_containers, check_requirements
from kairos_testing.lab.systemd import check_systemd

_HUB = Path(__file__).with_name("hub.sh")
_PREFIX = "kairos-lab-"
_UNLOCKED_GRACE = 60.0
"""Seconds that a new lab's directory may exist before its lock file does."""


class Lab:
    """A set of test machines on one Linux bridge. The machines run in namespaces, so the host's network is unchanged.

    `rootless` puts everything into a user namespace (the default for all but root). `tunnel` raises early if
    machines could not open /dev/net/tun. `programs` is a directory that comes first in every machine's PATH; after it
    come the scripts of this Python installation (`kairos`) and the PATH of the caller. Programs that `forks` knows are
    started by it instead.

    With `containers`, machines can run a container runtime and a kubelet (see `Machine`). That needs root. It is also
    turned on for root when a `k3s` is on the PATH. With `systemd`, they can do the same, and boot the host's systemd
    with journald and no other service.
    """

    is_virtual = False

    def __init__(  # noqa: PLR0913 - keyword options
        self,
        machines: int = 0,
        *,
        rootless: bool | None = None,
        tunnel: bool = True,
        forks: ForkServer | None = None,
        containers: bool = False,
        systemd: bool = False,
    ) -> None:
        self.machines: list[Machine] = []
        self.environment: dict[str, str] = {}
        """More variables for the machines that are added from now on."""
        self._wanted = machines
        self._tunnel = tunnel
        self._forks = forks
        self.rootless = os.geteuid() != 0 if rootless is None else rootless
        self._needs_cgroups = containers or systemd
        has_k3s = not self.rootless and shutil.which("k3s") is not None
        if systemd:
            self._kind = Kind.SYSTEMD
        elif containers or has_k3s:
            self._kind = Kind.CONTAINERS
        else:
            self._kind = Kind.PLAIN
        self._hub: Namespaces | None = None
        self._lock = -1

    async def __aenter__(self) -> Lab:
        check_requirements(tunnel=self._tunnel)
        if self._needs_cgroups:
            check_containers(rootless=self.rootless)
        if self._kind is Kind.SYSTEMD:
            check_systemd()
        self.sweep()
        self.directory = Path(tempfile.mkdtemp(prefix=_PREFIX))
        self.programs = self.directory / "bin"
        self.programs.mkdir()
        try:
            self._lock = _lock(self.directory)
            self._hub = await self._make_hub()
            await asyncio.gather(*[self.add(f"node-{number + 1}") for number in range(self._wanted)])
        except BaseException:
            await self._close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._close()

    async def add(self, name: str, *, has_ipv6: bool = True) -> Machine:
        """Start one more machine and return it. Without `has_ipv6`, its kernel lacks IPv6. Raises LabError."""
        if self._hub is None:
            raise LabError("the test lab has not been started: use the lab in an async with statement")
        host = len(self.machines) + 1
        if host >= HUB_HOST:
            raise LabError(f"the test lab supports at most {HUB_HOST - 1} machines")
        link = Link(host, self._hub)
        machine = Machine(name, link, self.directory / name, self._environment(), self._forks, kind=self._kind)
        machine.has_ipv6 = has_ipv6
        self.machines.append(machine)
        await machine.power_on()
        if self._needs_cgroups and not machine.has_cgroups:
            raise LabError(NO_CGROUPS)
        return machine

    async def partition(self, one: Iterable[Machine], other: Iterable[Machine]) -> None:
        """Block all traffic between two sets of machines. This replaces an earlier partition of these machines."""
        one = list(one)
        other = list(other)
        for group, hidden in ((one, other), (other, one)):
            hosts = [machine.link.host for machine in hidden]
            await asyncio.gather(*[machine.link.block(hosts) for machine in group])

    async def heal(self) -> None:
        await asyncio.gather(*[machine.link.block(()) for machine in self.machines])

    @staticmethod
    def sweep() -> int:
        """Delete the directories of labs that exited without cleaning up, and return their number.

        The kernel has already removed their processes and networks.
        """
        return sum(_sweep(path) for path in Path(tempfile.gettempdir()).glob(f"{_PREFIX}*"))

    async def _make_hub(self) -> Namespaces:
        user = ["--user", "--map-root-user"] if self.rootless else []
        unshare = ["unshare", *user, "--net", "--pid", "--fork", "--kill-child"]
        script = ["sh", str(_HUB), str(self.directory), ipv4_of(HUB_HOST), ipv6_of(HUB_HOST)]
        return await Namespaces.make([*unshare, "--", *script], rootless=self.rootless)

    async def _close(self) -> None:
        await asyncio.gather(*[machine.power_off() for machine in self.machines])
        if self._hub is not None:
            await self._hub.close()
        shutil.rmtree(self.directory, ignore_errors=True)  # the hub has already deleted it, if the hub started
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def _environment(self) -> dict[str, str]:
        """Return all environment variables for a machine. Only PATH is based on the calling process's environment."""
        own = f"{self.programs}:{sysconfig.get_path('scripts')}"
        inherited = os.environ.get("PATH", os.defpath)
        path = f"{own}:{inherited}" if self._kind is Kind.PLAIN else f"{own}:/usr/local/bin:{inherited}"
        # /root and /tmp are the host's, so a machine would see the developer's clusters, and leave its files there.
        environment = {"PATH": path, "HOME": "/var/lib/home", "LANG": "C.UTF-8", "TMPDIR": "/run/tmp", **ISOLATED}
        return environment | self.environment


def _lock(directory: Path) -> int:
    # Lock the file before renaming it, so that `sweep` never sees it unlocked. The kernel releases it on exit.
    unnamed = directory / "lock.new"
    descriptor = os.open(unnamed, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    unnamed.rename(directory / "lock")
    return descriptor


def _sweep(directory: Path) -> bool:
    try:
        descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        with suppress(OSError):
            if time.time() - directory.stat().st_mtime > _UNLOCKED_GRACE:
                shutil.rmtree(directory, ignore_errors=True)
                return True
        return False
    except OSError:  # it belongs to another user
        return False
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        shutil.rmtree(directory, ignore_errors=True)
        return True
    except OSError:  # the lab is still running
        return False
    finally:
        os.close(descriptor)
