"""Starts the data plane process or takes over a running one, sends it the peers, and restarts it when it exits."""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Mapping

from kairos_core import NetworkError
from kairos_net_vpn.dataplane import messages
from kairos_net_vpn.dataplane.messages import (
    AddPath,
    Ask,
    Configure,
    DataPlaneReady,
    ForgetPeer,
    Leave,
    Linger,
    Moved,
    SetPeer,
    SetPods,
    Stats,
)
from kairos_net_vpn.dataplane.program import name_of_program
from kairos_net_vpn.host.device import TunDevice
from kairos_net_vpn.records.drops import VpnDrop
from kairos_net_vpn.supervision.handover import RunningDataPlane
from kairos_net_vpn.supervision.process import AdoptedProcess, ChildProcess, Process

ANSWER_TIMEOUT = 20.0
"""Seconds that the data plane has to answer; then the agent kills it as hung. A packet takes 20 us, so only
an overloaded machine comes near this limit."""

START_TIMEOUT = 120.0
"""Seconds that the data plane has to start Python and import its modules. Each attempt starts over, so a machine that
needs longer never gets a VPN. A crash is noticed at once."""
EXIT_TIMEOUT = 2.0
"""Seconds that the data plane has to exit after a Leave message; then the agent kills it."""
RESTART_DELAYS = (0.0, 0.2, 1.0, 5.0)
"""Seconds before each restart of the data plane. The last value repeats; a minute of uptime resets the sequence."""
PREVIOUS_PEERS_KEPT = 30.0
"""Seconds after a takeover during which the data plane keeps peers that are not in the ledger or gossip, because a new
agent has not learned all peers yet. A removed peer keeps its access for this long."""
MAX_ENDS = 64
"""How many exit times of the data plane are kept. This is more than can occur in a minute."""

_log = logging.getLogger(__name__)


class DataPlaneSupervisor:
    """Runs one data plane process and sends it peers and settings. The caller owns the sockets and the device.

    Without a `handover_socket` (see `handover`), the data plane exits together with the agent. `count_drop` is called
    with a drop reason and a count.
    """

    def __init__(
        self,
        configure: Configure,
        udp: socket.socket,
        device: TunDevice,
        count_drop: Callable[[str, int], None],
        *,
        handover_socket: socket.socket | None = None,
    ) -> None:
        self._configure = configure
        self._udp = udp
        self._device = device
        self._count_drop = count_drop
        self._handover_socket = handover_socket
        self._linger = configure.timing.linger
        self._peers: dict[bytes, SetPeer] = {}
        self._pods: SetPods | None = None
        self._previous_peers: frozenset[bytes] = frozenset()  # inherited in a takeover, and not confirmed since
        self._kept_until = 0.0
        self._counted: Counter[str] = Counter()
        self.last_stats: Stats | None = None
        """The newest statistics."""
        self.last_stats_at = 0.0
        """When the newest statistics arrived, in event loop time."""
        self.ends: deque[float] = deque(maxlen=MAX_ENDS)
        """When the data plane exited or failed to start, in event loop time."""
        self._asking = asyncio.Lock()
        self._process: Process | None = None
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None
        self._watcher: asyncio.Task[None] | None = None

    @property
    def peers(self) -> Mapping[bytes, SetPeer]:
        """The peers that are configured in the data plane, by public key."""
        return self._peers

    @property
    def can_detach(self) -> bool:
        """True if the data plane can keep running after this agent exits, for the next agent to take over."""
        return self._handover_socket is not None

    @property
    def pid(self) -> int | None:
        """The data plane's process id; None while there is no process."""
        return self._process.pid if self._process is not None else None

    async def start(self, running: RunningDataPlane | None = None) -> None:
        """Start a data plane and wait until it is ready. If `running` is given, take it over. Raises NetworkError."""
        if running is None:
            await self._launch()
        else:
            await self._adopt(running)
        self._watcher = asyncio.create_task(self._restart_on_exit())

    async def close(self) -> None:
        """Stop the data plane. When this returns, the data plane has closed the TUN device."""
        await self._stop_watching()
        await self._stop()

    async def detach(self) -> None:
        """Disconnect from the data plane, and leave it running for the next agent."""
        await self._stop_watching()
        self._reader = None
        if self._writer is not None:
            self._writer.close()
            self._writer = None

    async def _stop_watching(self) -> None:
        if self._watcher is not None:
            self._watcher.cancel()
            await asyncio.gather(self._watcher, return_exceptions=True)

    def set_peers(
        self, peers: Mapping[bytes, SetPeer], *, live: Collection[bytes] = (), may_keep: Iterable[bytes] | None = None
    ) -> None:
        """Send the data plane the peers that are new, changed or gone since the last call.

        `may_keep` limits which of the previous agent's peers stay unchanged for a while. `live` peers never do.
        """
        kept = self._kept_peers() if may_keep is None else self._kept_peers().intersection(may_keep)
        known = {key: peer for key, peer in peers.items() if peer.eager or key in live or key not in kept}
        changed = [peer for key, peer in known.items() if self._peers.get(key) != peer]
        self._previous_peers -= known.keys()
        gone = (self._peers.keys() | self._previous_peers) - known.keys() - kept
        self._previous_peers -= gone
        self._peers = known
        self._send(*map(ForgetPeer, gone), *changed)

    def _kept_peers(self) -> frozenset[bytes]:
        """Return the peers inherited from the previous agent. The set becomes empty after a grace period."""
        return self._previous_peers if asyncio.get_running_loop().time() < self._kept_until else frozenset()

    def set_linger(self, seconds: float) -> None:
        """Set how many seconds the data plane keeps running without an agent."""
        if seconds != self._linger:
            self._linger = seconds
            self._send(Linger(seconds))

    def set_pods(self, pods: Iterable[str]) -> None:
        """Set the networks of this machine's pods, for which the data plane accepts packets from the tunnel.

        May be called before the data plane is started.
        """
        self._pods = SetPods(tuple(pods))
        self._send(self._pods)

    def add_path(self, key: bytes, udp: socket.socket) -> None:
        """Give the data plane a copy of a socket that is connected to a peer. Raises OSError.

        Does nothing while the data plane is starting or has unread messages, which this one must not interrupt.
        """
        if self._reader is None or self._writer is None or self._writer.transport.get_write_buffer_size():
            return
        line = messages.encode(AddPath(key))
        with self._writer.get_extra_info("socket").dup() as control:  # asyncio cannot send descriptors
            sent = socket.send_fds(control, [line], [udp.fileno()])
        self._writer.write(line[sent:])

    def report_address_change(self) -> None:
        """Notify the data plane that this machine's addresses have changed, so that it contacts its peers."""
        self._send(Moved())

    async def stats(self) -> Stats | None:
        """Fetch the data plane's statistics and count its new drops. Return None if no data plane is running.

        A data plane that does not answer within ANSWER_TIMEOUT is killed and restarted.
        """
        async with self._asking:
            reader = self._reader
            process = self._process
            if reader is None or process is None:
                return None
            self._send(Ask())
            try:
                async with asyncio.timeout(ANSWER_TIMEOUT):
                    answer = messages.decode(await reader.readuntil(b"\n"))
            except TimeoutError:
                _log.error("the VPN's data plane did not answer for %.0f s; restarting it", ANSWER_TIMEOUT)
                _kill(process)
                return None
            except EOFError, OSError, ValueError:  # the data plane exited, or its answer is malformed
                _kill(process)
                return None
        if not isinstance(answer, Stats):
            return None
        self._count(Counter(answer.drops))
        self.last_stats = answer
        self.last_stats_at = asyncio.get_running_loop().time()
        return answer

    def _count(self, drops: Counter[str]) -> None:
        for name, count in (drops - self._counted).items():
            self._count_drop(name, count)
        self._counted = drops

    def _send(self, *sent: messages.Message) -> None:
        """Send messages to the data plane. If none is running, drop them: `_launch` sends the full state."""
        if self._writer is not None and sent:
            self._writer.write(b"".join(messages.encode(message) for message in sent))

    # -- the process

    async def _launch(self) -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            descriptors = [theirs.fileno(), self._device.ensure(), self._udp.fileno()]
            if self._handover_socket is not None:
                descriptors.append(self._handover_socket.fileno())
            # -P: Python must not import a module from the current directory instead of ours.
            words = (sys.executable, "-P", "-m", "kairos_net_vpn.dataplane", *map(str, descriptors))
            self._process = ChildProcess(words, descriptors)
        self._counted.clear()
        self._previous_peers = frozenset()
        reader, self._writer = await asyncio.open_connection(sock=ours, limit=messages.MAX_LINE)
        self._send(self._configure)
        await self._expect_ready(reader)
        self._send(Linger(self._linger), *self._known_pods(), *self._peers.values())
        self._reader = reader

    async def _adopt(self, running: RunningDataPlane) -> None:
        """Take over a running data plane.

        If the data plane runs a different Kairos version, it is restarted on the same TUN device.
        """
        self._process = AdoptedProcess(running.process)
        control = running.control
        self._reader, self._writer = await asyncio.open_connection(sock=control, limit=messages.MAX_LINE)
        if running.code != name_of_program():
            _log.info("the VPN's data plane runs a different Kairos version than the agent; restarting it")
            await self._stop()
            await self._launch()
            return
        self._send(Linger(self._linger), *self._known_pods())
        stats = await self.stats()
        if stats is not None:
            self._previous_peers = frozenset(peer.key for peer in stats.peers)
            self._kept_until = asyncio.get_running_loop().time() + PREVIOUS_PEERS_KEPT

    def _known_pods(self) -> tuple[SetPods, ...]:
        """Return the SetPods message for the data plane, or an empty tuple if the pod networks are not known yet.

        Without the message, the data plane keeps its old pod networks.
        """
        return (self._pods,) if self._pods is not None else ()

    async def _expect_ready(self, reader: asyncio.StreamReader) -> None:
        reason = "it exited immediately"
        try:
            async with asyncio.timeout(START_TIMEOUT):
                answer = messages.decode(await reader.readuntil(b"\n"))
            if isinstance(answer, DataPlaneReady):
                return
        except TimeoutError:
            reason = f"it was not ready within {START_TIMEOUT:.0f} s"
        except EOFError, OSError, ValueError:
            pass
        await self._stop()
        raise NetworkError(
            f"the VPN's data plane cannot be started: {reason}. Its error output is on the agent's standard "
            "error. To run without the VPN, set p2p.vpn.create: false."
        )

    async def _restart_on_exit(self) -> None:
        loop = asyncio.get_running_loop()
        failures = 0
        while self._process is not None:
            started = loop.time()
            code = await self._process.wait()
            failures = 0 if loop.time() - started > 60 else failures
            self._count_drop(VpnDrop.DATAPLANE_DIED, 1)
            self.ends.append(loop.time())
            _log.error("the VPN's data plane exited (%s); restarting it", "code unknown" if code is None else code)
            failures = await self._relaunch(failures)

    async def _relaunch(self, failures: int) -> int:
        """Retry starting the data plane until it runs. Return the failure count, which sets the next delay."""
        while True:
            await self._stop()
            await asyncio.sleep(RESTART_DELAYS[min(failures, len(RESTART_DELAYS) - 1)])
            failures += 1
            try:
                await self._launch()
            except (NetworkError, OSError) as error:
                self.ends.append(asyncio.get_running_loop().time())
                _log.error("%s", error)
            else:
                return failures

    async def _stop(self) -> None:
        """Ask the data plane to exit, and kill it if it is still running after EXIT_TIMEOUT."""
        self._reader = None
        self._send(Leave())
        if self._writer is not None:
            self._writer.close()
            self._writer = None
        if self._process is None:
            return
        try:
            async with asyncio.timeout(EXIT_TIMEOUT):
                await self._process.wait()
        except TimeoutError:
            _kill(self._process)
            await self._process.wait()


def _kill(process: Process) -> None:
    if process.returncode is None:
        process.kill()
