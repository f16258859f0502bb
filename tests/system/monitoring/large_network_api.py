"""Serves the real API of a bridge whose ledger has 300 machines and 10,000 entries. The machines do not run.

SIGUSR1 takes 20 machines offline or brings them back. SIGUSR2 makes the agent hang. Some names are malicious.
"""

from __future__ import annotations

import asyncio
import signal
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from kairos_app.api.server import Listen, serving
from kairos_app.control.agent_control import AgentControl
from kairos_app.control.interface import NodeStatus
from kairos_core.agent.agent import Node
from kairos_core.cluster.election.paxos import Decision
from kairos_core.config import parse_config
from kairos_core.crypto.identity import Identity
from kairos_core.gossip.wire import Life
from kairos_core.health.situation import Situation
from kairos_core.ledger.ledger import draft
from kairos_core.model import PeerId
from kairos_core.registry.registry import load_plugins
from kairos_testing.agents import Network

MARKUP = "<img src=x onerror=document.title=1>"
NAMES = {296: MARKUP, 297: "twin", 298: "twin", 299: "web.example.org", 300: "z\x1b[2J\u202e" + "long" * 60}


class ControlWithVersions(AgentControl):
    """Adds the Kubernetes version that the fleet plugin of a running machine would publish."""

    def status(self) -> NodeStatus:
        status = super().status()
        machines = tuple(replace(each, details={"kubernetes": "v1.33.4+k3s1"}) for each in status.machines)
        return replace(status, machines=machines)


def add_machine(node: Node, number: int) -> PeerId:
    identity = Identity(number.to_bytes(32))
    peer, driver = identity.peer_id, node.driver

    def write(bucket: str, key: str, value: Any) -> None:
        driver.ledger.write(identity, draft(peer, bucket, key, value), time.time())

    name, own = NAMES.get(number, f"node-{number}"), driver.get("peers", str(driver.me)).content
    write("peers", str(peer), {**own, "name": name, "kind": "node", "incarnation": "1", "addresses": []})
    report = {"role": "master" if number == 1 else "worker", "address": f"10.1.{number // 200}.{number % 200 + 1}"}
    message = f"k3s runs on {name}"
    write("reports", str(peer), {**report, "engine": "ready", "phase": "ready", "message": message})
    for index in range(32):
        write("values", f"{number}/{index}", index)
    member, _ = driver.gossip.membership.add(peer, number.to_bytes(8), ())
    driver.gossip.membership.become(member, Life.ALIVE)
    return peer


def switch(node: Node, rack: list[PeerId]) -> None:
    table, reconciler = node.driver.gossip.membership, node.reconciler
    for member in map(table.members.get, rack):
        table.become(member, Life.DEAD if member.alive else Life.ALIVE)
    reconciler.history.note(Situation(reconciler.look(), reconciler.actions.decision), time.time())


async def main() -> None:
    plugins = load_plugins()
    config = parse_config([("crowd", Network.new(300).cloud_config())], plugins.sections())
    node = Node(config, plugins, Path("/var/lib/kairos"), "operator")
    node._introduce()
    peers = [add_machine(node, number) for number in range(1, 301)]
    node.reconciler.reconciler.actions = replace(node.reconciler.actions, decision=Decision("kairos-1", peers[0], "1"))
    switch(node, [])
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, switch, node, peers[100:120])
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, time.sleep, 3600)
    async with serving(ControlWithVersions(node), Listen(tcp=("127.0.0.1", 8080))):
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
