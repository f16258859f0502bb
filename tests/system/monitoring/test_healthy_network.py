"""A healthy network raises no false alarm during random pings and agent restarts.

KAIROS_TEST_OBSERVE sets the duration in seconds, and KAIROS_TEST_SEED the sequence of events.
"""

from __future__ import annotations

import asyncio
import os
import random
import signal
import time
from dataclasses import dataclass, field

import pytest

from kairos_app.api.client import ApiClient
from kairos_core.errors import ControlError
from kairos_testing.agents import SOCKET, Agent, Network, install_engine, launch, until
from kairos_testing.lab import Lab

DURATION = float(os.environ.get("KAIROS_TEST_OBSERVE", "150"))
SEED = int(os.environ.get("KAIROS_TEST_SEED", "1"))

TIMEOUT = 120.0
"""Timeout in seconds for the cluster to form, and for an agent to restart."""

SPREAD = 3.0
"""Seconds after a restart in which the other members may still report it: the news has to reach them."""

POLL = 1.0

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(DURATION + 3 * TIMEOUT)]


@dataclass
class Observation:
    """The restarts (start, end) and the alarms (start and end of the request, text), in seconds since the start."""

    began: float = field(default_factory=time.monotonic)
    restarts: list[tuple[float, float]] = field(default_factory=list)
    alarms: list[tuple[float, float, str]] = field(default_factory=list)
    answers: int = 0
    pings: int = 0

    @property
    def now(self) -> float:
        return time.monotonic() - self.began

    def false_alarms(self) -> list[str]:
        return [
            f"{asked:.0f} s, {text}"
            for asked, answered, text in self.alarms
            if not any(start <= answered and asked <= end + SPREAD for start, end in self.restarts)
        ]


async def observe(agent: Agent, seen: Observation) -> None:
    """Record every summary that is not "ok". Any failed check of `kairos doctor` changes the summary."""
    client = ApiClient(f"unix://{agent.machine.path(SOCKET)}", {})
    while seen.now < DURATION:
        asked = seen.now
        try:
            status = await asyncio.to_thread(client.get, "status")
            seen.answers += 1
            summary = status["verdict"]
            texts = [*status["warnings"], *([] if summary["verdict"] == "ok" else [summary["message"]])]
        except ControlError as error:
            texts = [str(error)]
        seen.alarms += [(asked, seen.now, f"{agent.name}: {text}") for text in texts]
        await asyncio.sleep(POLL)


async def ping(addresses: dict[Agent, str], seen: Observation) -> None:
    """Ping between random members. Most tunnels then stay idle for over a minute, so that their timers expire."""
    draw = random.Random(f"pings {SEED}")
    while seen.now < DURATION:
        source, target = draw.sample(list(addresses), 2)
        answer = await source.machine.run("ping", "-c", "1", "-W", "5", addresses[target], check=False)
        seen.pings += answer.code == 0
        await asyncio.sleep(draw.uniform(1, 10))


async def restart(agents: list[Agent], seen: Observation) -> None:
    """Stop or kill a random agent and start it again. The restart ends when that agent reports itself ready."""
    draw = random.Random(f"restarts {SEED}")
    while seen.now + (pause := draw.uniform(10, 70)) < DURATION:
        await asyncio.sleep(pause)
        agent, start = draw.choice(agents), seen.now
        await agent.stop(draw.choice((signal.SIGTERM, signal.SIGKILL)))
        await agent.start()
        await until([agent], lambda all: all[0]["phase"] == all[0]["me"]["engine"] == "ready", TIMEOUT, "a restart")
        seen.restarts.append((start, seen.now))


async def test_a_healthy_network_has_no_lasting_alarms_after_an_agent_restart(lab: Lab) -> None:
    install_engine(lab)
    network = Network.new(5)
    agents = await launch([await lab.add(f"node-{number}") for number in range(1, 6)], network)
    bridge = Agent(await lab.add("laptop"))
    await bridge.machine.start("kairos", "bridge", env={"KAIROS_TOKEN": network.token}, log="bridge")
    members = [*agents, bridge]
    formed = await until(
        members,
        lambda all: (
            {(each["verdict"]["message"], bool(each["me"]["address"])) for each in all}
            == {("all 5 machines are ready", True)}
        ),
        TIMEOUT,
        "a cluster and a bridge",
    )
    addresses = {member: status["me"]["address"] for member, status in zip(members, formed, strict=True)}
    seen = Observation()
    await asyncio.gather(ping(addresses, seen), restart(agents, seen), *(observe(each, seen) for each in members))
    print(f"seed {SEED}: {seen.answers} statuses, {seen.pings} pings, {len(seen.alarms)} alarms during restarts")
    print("restarts:", ", ".join(f"at {start:.0f} s for {end - start:.1f} s" for start, end in seen.restarts))
    assert seen.pings
    assert seen.restarts
    assert not seen.false_alarms(), "\n".join(seen.false_alarms())
