"""The VPN between real kernels, over links with a delay of 20 ± 5 ms, reordering and 1 % loss.

All tests share three nodes without Kubernetes, which take minutes to create. Speed is not tested: without KVM, these
VMs are a hundred times slower than the host.
"""

from __future__ import annotations

import asyncio
import json
import math
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from itertools import combinations, groupby, permutations
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from kairos_testing.agents import Network, Status, until
from kairos_testing.lab import LabError
from kairos_testing.vm import Stream, VirtualAgent, VirtualLab, VirtualMachine

pytestmark = [pytest.mark.vm, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(1200)]

Start = Callable[..., Stream]

ROOT = Path(__file__).parents[2]
UNIT = """[Service]
ExecStart=/usr/local/bin/kairos start
[Install]
WantedBy=multi-user.target
"""
DELAY_MS, JITTER_MS, LOSS = 20, 5, 1
NAMES = ("node-1", "node-2", "node-3")

FORMED = 600.0
"""Timeout in seconds for the VPN to come up. Without KVM, starting Python takes most of it."""
SEEN = 120.0
"""Timeout in seconds for finding a path or resuming a stream, which takes a few on fast machines."""
RENEWED = 130.0
"""Seconds within which an active session is rekeyed: 120, plus retries of lost handshakes."""
LONG_RUN = 5
"""A run of lost pings (one second's worth) that cannot be chance: its probability at 2 % loss is 3e-9."""

NEVER_HONEST = frozenset({"bad_mac", "malformed", "not_ip", "relay_forged", "relay_loop", "replayed", "source_mismatch",
                          "truncated", "tun_refused", "unseal"})  # fmt: skip
"""Drop reasons that must never occur between honest nodes, despite delay, reordering and loss."""

BLOCKS = 512
"""Blocks of a transfer: 2 MB."""
ENDLESS = 1 << 20
MORE = 32
"""Blocks that must arrive to prove that a stream continues, rather than draining the receiver's buffer."""

TRAIN = """
import hashlib, socket, sys, time
role, address, cars = sys.argv[1], sys.argv[2], int(sys.argv[3])
def car(number):
    return b"%d " % number + hashlib.shake_128(b"%d" % number).digest(200)
train = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
if role == "send":
    train.connect((address, 5000))
    for number in range(cars):
        train.send(car(number))
        time.sleep(0.005)
else:
    train.bind((address, 5000))
    print("ready", file=open("/run/train", "w"), flush=True)
    train.settimeout(10)
    try:
        while True:
            arrived = train.recv(2000)
            number = int(arrived.split(b" ")[0])
            if arrived != car(number):
                sys.exit(f"car {number} is altered")
            print(number)
    except TimeoutError:
        pass
"""


@dataclass(frozen=True)
class Node:
    """A machine with an agent, and its address in the VPN."""

    agent: VirtualAgent
    address: str

    @property
    def name(self) -> str:
        return self.agent.name

    @property
    def machine(self) -> VirtualMachine:
        return self.agent.machine

    async def peer(self, other: Node) -> Mapping[str, Any]:
        """Return another node's entry in `kairos vpn peers --json`."""
        state = await self.agent.ask("networks", "vpn") or {}
        return next((member for member in state.get("members", ()) if member["name"] == other.name), {})

    async def drops(self) -> Mapping[str, int]:
        """Return the drop counters of `kairos vpn status --json`."""
        drops: Mapping[str, int] = (await self.agent.ask("networks", "vpn") or {})["drops"]
        return drops

    async def underlay(self) -> dict[str, list[str]]:
        """Return the LAN addresses, keyed by nftables address family."""
        [link] = json.loads((await self.machine.run("ip", "-json", "address", "show", "dev", "eth0")).stdout)
        words = {"inet": "ip", "inet6": "ip6"}
        found: dict[str, list[str]] = {"ip": [], "ip6": []}
        for address in link["addr_info"]:
            found[words[address["family"]]].append(address["local"])
        return found


async def eventually(holds: Callable[[], Awaitable[bool]], what: str, timeout: float = SEEN) -> None:
    """Wait for a condition. Raises LabError."""
    deadline = time.monotonic() + timeout
    while not await holds():
        if time.monotonic() > deadline:
            raise LabError(f"{what}: not within {timeout:g} s")
        await asyncio.sleep(0.5)


@pytest_asyncio.fixture(loop_scope="module")
async def stream() -> AsyncIterator[Start]:
    """Yield a function that sends through the VPN. The streams of a failed test would slow down the next tests."""
    async with AsyncExitStack() as stack:

        def start(sender: Node, receiver: Node, blocks: int = ENDLESS, pause: float = 0.0) -> Stream:
            started = Stream(sender.machine, receiver.machine, receiver.address, blocks=blocks, pause=pause)
            stack.push_async_callback(started.close)
            return started

        yield start


def most_lost(number: int, cables: int) -> float:
    """Return how many packets may be lost by chance, given their number and the links that each crosses.

    This is the binomial mean plus six standard deviations. With few packets, one run in ten thousand exceeds it.
    """
    share = 1 - (1 - LOSS / 100) ** cables
    return number * share + 6 * math.sqrt(number * share * (1 - share))


async def ping(sender: Node, receiver: Node, number: int, *, cables: int = 2) -> list[float]:
    """Send five pings a second, and check that the VPN adds no loss and no duplicates.

    Return the round-trip times in milliseconds. Replies cross links too, so `cables` is even.
    """
    # With a deadline, ping goes on until it has `number` replies. Without one, it waits for the last replies only
    # twice the longest round trip so far, so a late one would count as lost.
    words = ("ping", "-n", f"-w{number // 5 + 60}", "-i0.2", f"-c{number}", receiver.address)
    said = (await sender.machine.run(*words, check=False, timeout=number / 5 + 120)).stdout
    assert "DUP!" not in said
    answers = {int(seq): float(ms) for seq, ms in re.findall(r"icmp_seq=(\d+) ttl=\d+ time=([\d.]+)", said)}
    lost = [seq not in answers for seq in range(1, number + 1)]
    runs = [len(list(run)) for is_lost, run in groupby(lost) if is_lost]
    assert sum(runs) <= most_lost(number, cables), f"{sender.name} - {receiver.name}: {sum(runs)} of {number} are lost"
    assert max(runs, default=0) < LONG_RUN, f"{sender.name} - {receiver.name}: {max(runs)} in a row are lost"
    return list(answers.values())


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def nodes() -> AsyncIterator[list[Node]]:
    """Start three nodes without Kubernetes, with a session between every pair."""
    projects = [ROOT, *sorted(path.parent for path in ROOT.glob("plugins/*/pyproject.toml"))]
    async with VirtualLab(projects, delay_ms=DELAY_MS, jitter_ms=JITTER_MS, loss=LOSS) as lab:
        agents = [VirtualAgent(machine, UNIT) for machine in await lab.boot(*NAMES)]
        config = Network.new(3).cloud_config(role="none")
        for agent in agents:
            await agent.install(config)
        for agent in agents:
            await agent.start()
        try:
            seen = await until(agents, is_whole, FORMED, "sessions between all")
        except LabError as error:
            journals = [f"== {agent.name}\n{await agent.machine.journal('kairos')}" for agent in agents]
            raise LabError("\n".join([str(error), *journals])) from None
        yield [Node(agent, status["me"]["address"]) for agent, status in zip(agents, seen, strict=True)]


def is_whole(seen: Sequence[Status]) -> bool:
    return all(status["networks"].get("vpn", {}).get("sessions") == len(NAMES) - 1 for status in seen)


async def has_path(one: Node, other: Node, path: str) -> None:
    """Wait until both nodes report this kind of path to each other. Raises LabError."""

    async def holds() -> bool:
        said = await asyncio.gather(one.peer(other), other.peer(one))
        return [peer.get("path") for peer in said] == [path, path]

    await eventually(holds, f"{one.name} and {other.name} reach each other: {path}")


@asynccontextmanager
async def firewall(node: Node, other: Node) -> AsyncIterator[None]:
    """Block a machine's traffic to and from another one."""
    heard, sent = [], []
    for family, addresses in (await other.underlay()).items():
        heard += [f"{family} saddr {address} drop;" for address in addresses]
        sent += [f"{family} daddr {address} drop;" for address in addresses]
    rules = f"""
    table inet wall {{
        chain input {{ type filter hook input priority 0; {" ".join(heard)} }}
        chain output {{ type filter hook output priority 0; {" ".join(sent)} }}
    }}"""
    await node.machine.run("nft", "-f", "-", stdin=rules)
    try:
        yield
    finally:
        await node.machine.run("nft", "delete", "table", "inet", "wall")


async def test_the_links_have_the_configured_delay_and_loss(nodes: list[Node]) -> None:
    for node in nodes:
        queues = (await node.machine.run("tc", "qdisc", "show", "dev", "eth0")).stdout
        assert f"delay {DELAY_MS}ms  {JITTER_MS}ms loss {LOSS}%" in queues


async def test_all_machines_ping_each_other_over_a_bad_network(nodes: list[Node]) -> None:
    for one, other in combinations(nodes, 2):
        for times in await asyncio.gather(ping(one, other, 50), ping(other, one, 50)):
            assert min(times) >= 2 * (DELAY_MS - JITTER_MS)


async def test_reordered_datagrams_are_delivered_once(nodes: list[Node]) -> None:
    cars = 300
    for sender, receiver in permutations(nodes[:2]):
        await receiver.machine.run("rm", "-f", "/run/train")
        words = ("python3", "-c", TRAIN)
        arriving = asyncio.create_task(receiver.machine.run(*words, "receive", receiver.address, str(cars)))

        async def is_ready(receiver: Node = receiver) -> bool:
            return "ready" in (await receiver.machine.run("cat", "/run/train", check=False)).stdout

        await eventually(is_ready, "the receiver listens")
        await sender.machine.run(*words, "send", receiver.address, str(cars))
        arrived = [int(line) for line in (await arriving).stdout.split()]
        assert len(arrived) == len(set(arrived))
        assert cars - len(arrived) <= most_lost(cars, 1)
        assert arrived != sorted(arrived)


async def test_tcp_streams_between_all_machines_arrive_intact(nodes: list[Node], stream: Start) -> None:
    for one, other in combinations(nodes, 2):
        streams = [stream(one, other, BLOCKS), stream(other, one, BLOCKS)]
        assert [await each.whole() for each in streams] == [BLOCKS, BLOCKS]


async def test_sessions_are_rekeyed_during_traffic_without_loss(nodes: list[Node], stream: Start) -> None:
    pairs = [(nodes[0], nodes[1]), (nodes[1], nodes[2]), (nodes[2], nodes[0])]
    streams = [stream(sender, receiver, pause=0.2) for sender, receiver in pairs]
    for each in streams:
        await each.goes_on()
    began = time.monotonic()
    await asyncio.gather(*[ping(one, other, round(RENEWED * 5)) for one, other in pairs])
    for one, other in permutations(nodes, 2):
        handshake = (await one.peer(other))["handshake"]
        assert handshake < time.monotonic() - began, f"{one.name} has the session with {other.name} that it had"
    for each in streams:
        await each.goes_on()
        await each.end()


@pytest.mark.parametrize("number", range(len(NAMES)), ids=NAMES)
async def test_transfers_continue_when_traffic_switches_to_a_relay_and_back(
    nodes: list[Node], stream: Start, number: int
) -> None:
    third = nodes[number]
    one, other = (node for node in nodes if node is not third)
    await has_path(one, other, "direct")
    streams = [stream(one, other), stream(other, one)]
    for each in streams:
        await each.goes_on(MORE)

    async with firewall(one, other), firewall(other, one):
        for each in streams:
            await each.goes_on(MORE)
        await has_path(one, other, f"relay {third.name}")
        for each in streams:
            await each.goes_on(MORE)
        await asyncio.gather(ping(one, other, 50, cables=4), ping(other, one, 50, cables=4))
        assert f"relay {third.name}" in (await one.machine.run("kairos", "vpn", "peers", timeout=120)).stdout

    await has_path(one, other, "direct")
    for each in streams:
        await each.goes_on(MORE)
    await asyncio.gather(ping(one, other, 50), ping(other, one, 50))
    for each in streams:
        assert await each.end() > 4 * MORE


async def test_no_late_packet_was_counted_as_malformed_or_forged(nodes: list[Node]) -> None:
    for node in nodes:
        dropped = {name for name, number in (await node.drops()).items() if number}
        assert not dropped & NEVER_HONEST, node.name
