"""Fixtures for the whole suite."""

from __future__ import annotations

import asyncio
import fcntl
import importlib
import os
import random
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from importlib.metadata import EntryPoint, distributions
from pathlib import Path
from textwrap import dedent

import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.gossip.state_machine import Gossip
from kairos_core.interfaces import LedgerStore, Stream
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import Address, PeerId
from kairos_core.runtime.clock import SystemClock
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.sessions import Sessions
from kairos_core.runtime.transport_host import NodeTransportHost
from kairos_testing.memory import MemoryNetwork, MemoryTransport
from kairos_testing.transports import token_for_test

ROOT = Path(__file__).parents[1]

Install = Callable[..., list[EntryPoint]]
Share = Callable[[int], range]


@pytest.fixture
def share(pytestconfig: pytest.Config) -> Share:
    """Return a function that gives all of `count` seeds in a thorough run, and the first quarter in a quick one."""
    return lambda count: range(count if pytestconfig.getoption("thorough") else count // 4)


@pytest.fixture
def install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Install]:
    """Return a function that installs a one-module plugin and returns all entry points installed so far.

    The distribution is real metadata on disk, found as pip's would be; only the download is missing.
    """
    site = tmp_path / "site"
    site.mkdir()
    monkeypatch.syspath_prepend(str(site))
    modules: list[str] = []

    def add(
        distribution: str, source: str, *, value: str = "", version: str = "1.0", command: str = "", extends: str = ""
    ) -> list[EntryPoint]:
        module = distribution.replace("-", "_")
        modules.append(module)
        (site / f"{module}.py").write_text(dedent(source))
        meta = site / f"{module}-{version}.dist-info"
        meta.mkdir()
        (meta / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {distribution}\nVersion: {version}\n")
        declared = f"[kairos.commands]\n{command} = {module}\n" if command else ""
        declared += f"[kairos.extensions]\n{extends} = {module}\n" if extends else ""
        (meta / "entry_points.txt").write_text(f"[kairos.plugins]\n{module} = {value or module}\n{declared}")
        importlib.invalidate_caches()
        return [
            point
            for found in distributions(path=[str(site)])
            for point in found.entry_points.select(group="kairos.plugins")
        ]

    yield add
    for name in modules:
        sys.modules.pop(name, None)


@pytest.fixture
def run_project_tests() -> Callable[[Path], str]:
    """Return a function that runs pytest in a generated plugin project, as if installed, and returns the output."""

    def run(project: Path) -> str:
        [package] = (path.parent.name for path in project.glob("*/__init__.py"))
        meta = project / f"{package}-1.dist-info"
        meta.mkdir()
        (meta / "METADATA").write_text(f"Name: {package}\nVersion: 1\n")
        (meta / "entry_points.txt").write_text(f"[kairos.plugins]\n{package} = {package}\n")
        argv = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-c", "pyproject.toml"]
        with tempfile.TemporaryDirectory() as temporary:  # shorter than tmp_path, for the paths of sockets
            environment = {**os.environ, "TMPDIR": temporary}
            done = subprocess.run(argv, cwd=project, env=environment, capture_output=True, text=True, check=False)
        return done.stdout

    return run


@pytest.fixture(scope="session")
def run_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a temporary directory that all workers of this run share."""
    own = tmp_path_factory.getbasetemp()
    return own.parent if "PYTEST_XDIST_WORKER" in os.environ else own


@pytest.fixture(scope="session")
def archive_for(run_directory: Path) -> Callable[[str], Path]:
    """Return a function that gives the nodes' archive for an architecture.

    The first test that asks builds it, or finds it in the cache. All others get the same one, even if the clone has
    changed meanwhile.
    """

    def find(architecture: str) -> Path:
        link = run_directory / f"archive-{architecture}"
        with link.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not link.exists():  # also if the builds of other clones have pushed the archive out of the cache
                command = [ROOT / "run", "dist", "--archive", architecture]
                done = subprocess.run(command, capture_output=True, text=True, check=False)
                assert done.returncode == 0, done.stderr
                link.unlink(missing_ok=True)
                link.symlink_to(done.stdout.removesuffix("\n"))
            archive = link.readlink()
        os.utime(archive.parent)  # the cache keeps the most recently used
        return archive

    return find


STEP = 5.0
"""The timeout in seconds for an expected event, which normally takes milliseconds."""


@dataclass
class Peer:
    """A node that runs only gossip."""

    identity: Identity
    driver: GossipDriver
    sessions: Sessions
    transport: MemoryTransport
    task: asyncio.Task[None]

    @property
    def id(self) -> PeerId:
        return self.identity.peer_id

    @property
    def address(self) -> Address:
        return self.transport.address

    @property
    def drops(self) -> dict[str, int]:
        return dict(self.driver.gossip.drops)

    def write(self, bucket: str, value: object) -> str:
        """Write a value under this peer's own key, and return the key."""
        self.driver.publish(bucket, str(self.id), value)
        return str(self.id)

    def reads(self, bucket: str, key: str) -> object:
        entry = self.driver.get(bucket, key)
        return entry.content if entry else None

    async def until(self, holds: Callable[[], bool]) -> None:
        """Wait for a condition that depends on the ledger or on a peer's liveness."""
        async with asyncio.timeout(STEP):
            async for _ in self.driver.changes():
                if holds():
                    return

    async def connect(self, other: Peer) -> Stream:
        """Open a raw stream, to send messages that an honest node would not."""
        return await self.transport.connect(other.address)


class World:
    """Starts and stops peers on one in-memory network."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.network = MemoryNetwork(random.Random(1))
        self._stack = stack

    async def peer(
        self, name: str, store: LedgerStore | None = None, token: str = "ours", clock: SystemClock | None = None
    ) -> Peer:
        return await self._stack.enter_async_context(self.running(name, store, token, clock))

    @asynccontextmanager
    async def running(
        self, name: str, store: LedgerStore | None = None, token: str = "ours", clock: SystemClock | None = None
    ) -> AsyncIterator[Peer]:
        """Run a peer. Peers with the same name have the same identity."""
        identity, keyring = Identity(name.encode().ljust(32)), Keyring(token_for_test(token))
        clock = clock or SystemClock()
        gossip = Gossip(identity, keyring, Ledger(keyring.network), random.Random(name))
        transport = MemoryTransport(self.network)
        driver = GossipDriver(gossip, transport, store, clock)
        sessions = Sessions(driver, transport)
        await sessions.start(NodeTransportHost(driver, keyring, driver.receive, sessions.accept))
        await driver.restore()
        task = asyncio.create_task(driver.run(sessions))
        await asyncio.sleep(0)  # a task that is cancelled before its first step saves nothing
        try:
            yield Peer(identity, driver, sessions, transport, task)
        finally:
            await sessions.close()
            task.cancel()
            await asyncio.wait({task}, timeout=STEP)
            await transport.close()
            assert task.done(), "the gossip driver did not stop"

    async def until(self, holds: Callable[[], object]) -> None:
        """Poll until a condition holds. Other tasks run meanwhile."""
        async with asyncio.timeout(STEP):
            while not holds():  # noqa: ASYNC110
                await asyncio.sleep(0.001)

    async def meet(self, *peers: Peer) -> None:
        """Let every peer have a session with every other, and wait until all see all alive."""
        for peer in peers:
            for other in peers:
                if other is not peer:
                    peer.sessions.reconcile(other.address)
        for peer in peers:
            await peer.until(lambda peer=peer: len(peer.driver.gossip.membership.alive()) >= len(peers) - 1)


@pytest.fixture
async def world() -> AsyncIterator[World]:
    async with AsyncExitStack() as stack:
        yield World(stack)


@pytest.fixture
def alice() -> Identity:
    return Identity(b"a" * 32)


@pytest.fixture
def bob() -> Identity:
    return Identity(b"b" * 32)
