"""Runs only the gossip of a node in a process of its own, for measurements: `python -m kairos_testing.gossiper`.

Gossip, ledger, gossip driver, sessions and transport are those of a node; API, engine, networks, discovery and store
are left out. Input and output are lines of JSON, so that no secret is an argument. The first line has token and
address:

    {"token": …, "transport": "kairos_transport_tls", "host": "127.0.0.1", "port": 20000, "entries": FILE or null}

The answer is `{"ready": PEER ID, "seconds": s}`, where s is the time to restore the entries of the file. Then

    {"join": ["127.0.0.1:20001"]}        dial these addresses until one of them answers
    {"write": KEY, "value": TEXT}        publish an entry in the bucket `values`
    {"ask": NUMBER}                      answered by {"answer": NUMBER, "alive": …, "dead": […], "digest": …, …}

Each entry of that bucket whose key begins with `update` is printed when it arrives: `{"update": TEXT}`. The process
exits at the end of its input.
"""

from __future__ import annotations

import asyncio
import gc
import json
import secrets
import sys
import time
from collections.abc import Iterable
from importlib import import_module
from pathlib import Path
from random import SystemRandom
from typing import Any

import msgpack

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import parse_token
from kairos_core.gossip.state_machine import Gossip
from kairos_core.interfaces import LedgerStore, StoreBatch, Transport
from kairos_core.ledger.buckets import PEERS, VALUES
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import Address
from kairos_core.runtime.clock import SystemClock
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.sessions import Sessions
from kairos_core.runtime.transport_host import NodeTransportHost

DIAL_AGAIN = 5.0
"""Seconds between dials of the seed addresses, as in an agent."""

UPDATE = "update"
"""The prefix of keys whose entries are printed."""


class FileStore(LedgerStore):
    """Loads entries from a file (a msgpack array of raw entries) and saves nothing."""

    def __init__(self, file: Path) -> None:
        self._file = file

    def load(self) -> Iterable[bytes]:
        return list(msgpack.unpackb(self._file.read_bytes()))

    def save(self, batch: StoreBatch) -> None:
        """Save nothing, since only the gossip is measured."""

    def close(self) -> None:
        """Do nothing, since no file is open."""


def make_transport(module: str, host: str, port: int) -> Transport:
    """Create the transport of a plugin module, without loading other plugins.

    Reading the metadata of all installed packages would cost each process 2 MB.
    """
    made: list[Transport] = []

    def register(_name: str, factory: Any, *, settings: Any, **_: object) -> None:
        made.append(factory(settings(listen=(host,), port=port)))

    import_module(module).register_transport(register)
    return made[0]


class Gossiper:
    """Runs the gossip of one node, controlled by commands that arrive as JSON lines."""

    def __init__(self, wish: dict[str, Any]) -> None:
        keyring = Keyring(parse_token(wish["token"]))
        identity = Identity(secrets.token_bytes(32))
        clock = SystemClock()
        self._own = Address(wish["host"], wish["port"])
        self._transport = make_transport(wish["transport"], wish["host"], wish["port"])
        gossip = Gossip(identity, keyring, Ledger(keyring.network), SystemRandom())
        store = FileStore(Path(wish["entries"])) if wish.get("entries") else None
        self.driver = GossipDriver(gossip, self._transport, store, clock)
        self._sessions = Sessions(self.driver, self._transport)
        self._host = NodeTransportHost(self.driver, keyring, self.driver.receive, self._sessions.accept)

    async def run(self, lines: asyncio.StreamReader) -> None:
        """Start listening, and execute commands until the input ends."""
        began = time.monotonic()
        await self.driver.restore()
        took = time.monotonic() - began
        await self._sessions.start(self._host)
        self.driver.publish(PEERS, str(self.driver.me), {"name": str(self._own), "addresses": [str(self._own)]})
        tasks = [asyncio.create_task(self.driver.run(self._sessions)), asyncio.create_task(self._print_updates())]
        gc.collect()
        gc.freeze()  # imported modules stay; the collector need not scan them again
        say({"ready": str(self.driver.me), "seconds": took})
        try:
            while line := await lines.readline():
                self._execute(json.loads(line), tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await self._sessions.close()
            await self._transport.close()

    def _execute(self, order: dict[str, Any], tasks: list[asyncio.Task[None]]) -> None:
        match order:
            case {"join": seeds}:
                tasks.append(asyncio.create_task(self._dial([Address.parse(seed) for seed in seeds])))
            case {"write": key, "value": value}:
                self.driver.publish(VALUES, key, value)
            case {"ask": number}:
                say({"answer": number, **self._state()})

    def _state(self) -> dict[str, Any]:
        members = self.driver.gossip.membership.members.values()
        return {
            "alive": 1 + sum(member.alive for member in members),
            "dead": [str(member.peer) for member in members if not member.alive],
            "digest": self.driver.ledger.digest.hex(),
            "entries": len(self.driver.ledger),
            "drops": dict(self.driver.gossip.drops),
        }

    async def _dial(self, seeds: list[Address]) -> None:
        while True:
            for seed in seeds:
                self._sessions.found(seed)
            await asyncio.sleep(DIAL_AGAIN)

    async def _print_updates(self) -> None:
        async for entry in self.driver.watch():
            if entry.bucket == VALUES and entry.key.startswith(UPDATE) and entry.author != self.driver.me:
                say({"update": entry.content})


def say(words: dict[str, Any]) -> None:
    """Print one line of JSON."""
    sys.stdout.write(json.dumps(words) + "\n")
    sys.stdout.flush()


async def main() -> None:
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    await Gossiper(json.loads(await lines.readline())).run(lines)


if __name__ == "__main__":
    asyncio.run(main())
