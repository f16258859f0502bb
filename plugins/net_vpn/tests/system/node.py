"""One node of the VPN for the system tests, run inside a network namespace.

    python node.py DIRECTORY NUMBER UNDERLAY SETTINGS(JSON)

The ledger is a directory: each node writes what it publishes to `NUMBER.json` and reads the others' files.
It writes its status to `NUMBER.status`.
"""

from __future__ import annotations

import asyncio
import base64
import json
import logging
import os
import signal
import sys
import time
from contextlib import suppress
from dataclasses import asdict
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from kairos_net_vpn import network
from kairos_net_vpn.dataplane.messages import Stats
from kairos_net_vpn.host.offloads import Offloads
from kairos_net_vpn.supervision import supervisor
from kairos_net_vpn.supervision.supervisor import DataPlaneSupervisor
from kairos_net_vpn.wireguard.spec import Timing

from kairos_core import Address, PeerId, PeerLink, PodNetworks, VpnSettings
from kairos_testing.networks import FakeNetworkHost, SharedLedger

LOOK = 0.05
"""Seconds between polls of the other nodes' files, and between status updates."""

network.UPKEEP_INTERVAL = 0.2  # so that tests see new counters quickly


class Watched(DataPlaneSupervisor):
    """A supervisor that records the data plane's state for the test."""

    process: Watched | None = None
    last: Stats | None = None
    asked_at = 0.0

    async def start(self, running: Any = None) -> None:
        Watched.process = self
        await super().start(running)

    async def stats(self) -> Stats | None:
        now = time.monotonic()
        Watched.last, Watched.asked_at = await super().stats(), now
        return Watched.last


def write(path: Path, document: Any) -> None:
    scratch = path.with_suffix(".new")
    scratch.write_text(json.dumps(document))
    os.replace(scratch, path)


class FileHost(FakeNetworkHost):
    """A fake host that writes its own ledger entries to a file."""

    file: Path
    underlay: str
    speaks_records: bool
    is_needed = False
    pods: PodNetworks | None = None

    def publish(self, topic: str, value: Any) -> None:
        if not self.speaks_records:
            value = {name: field for name, field in value.items() if name != "records"}
        super().publish(topic, value)
        self.save(topic)

    def save(self, topic: str) -> None:
        value = dict(self.published(topic)[self.identity.peer_id])
        value["key"] = base64.b64encode(value["key"]).decode()
        holds = [str(address) for pool in self.ledger.leases.values() for address, holder in pool.items()
                 if holder == self.identity.peer_id]  # fmt: skip
        document = {
            "peer": str(self.identity.peer_id),
            "underlay": self.underlay,
            "leases": holds,
            "vpn": value,
        }
        write(self.file, document)


async def read_others(host: FileHost, settings: VpnSettings) -> None:
    """Load the other nodes' files whenever they change."""
    seen: dict[Path, tuple[bool, int]] = {}
    while True:
        for path in host.file.parent.glob("*.json"):
            alive = not path.with_suffix(".dead").exists()  # simulates gossip's failure detection
            state = alive, path.stat().st_mtime_ns  # `write` replaces the file
            if path != host.file and seen.get(path) != state:
                seen[path] = state
                take(host.ledger, json.loads(path.read_text()), settings, alive=alive)
        await asyncio.sleep(LOOK)


def take(ledger: SharedLedger, document: Any, settings: VpnSettings, *, alive: bool = True) -> None:
    peer = PeerId.parse(document["peer"])
    value = {**document["vpn"], "key": base64.b64decode(document["vpn"]["key"])}
    for address in document["leases"]:
        ledger.lease(settings.pool, IPv4Address(address), peer)
    ledger.link(PeerLink(peer, Address(document["underlay"], 7373), alive=alive))
    ledger.write("vpn", peer, value)


async def report(host: FileHost, attachment: Any) -> None:
    said = None
    while True:
        dataplane, stats = Watched.process, Watched.last
        status = {
            "address": attachment.node_ip,
            "pid": dataplane.pid if dataplane else None,
            "drops": host.drops,
            "asked_at": Watched.asked_at,
            "offloads": asdict(stats.offloads) if stats else {},
            "peers": {
                base64.b64encode(peer.key).decode(): {
                    "endpoint": peer.endpoint,
                    "handshake": peer.handshake,
                    "path": peer.path,
                    "mtu": peer.mtu,
                }
                for peer in (stats.peers if stats else ())
            },
        }
        if status != said:
            write(host.file.with_suffix(".status"), status)
            said = status | {"drops": dict(host.drops)}
        await asyncio.sleep(LOOK)


async def main(directory: Path, number: int, underlay: str, options: dict[str, Any]) -> None:
    network.DataPlaneSupervisor = Watched  # type: ignore[misc]
    if program := options.pop("program", ""):
        supervisor.name_of_program = lambda: program  # type: ignore[attr-defined]
    timing = Timing(**options.pop("timing", {}))
    allowed = Offloads(**options.pop("allowed", {}))
    pods, has_fallback = options.pop("pods", None), options.pop("has_fallback", True)
    records, needed = options.pop("records", True), options.pop("needed", False)
    ledger = SharedLedger(options.pop("token", "a token for tests"))
    settings = VpnSettings.checked({"env": {"ADDRESS": f"10.1.0.{number}/24"}, **options})
    plain = ledger.host(number)
    state = directory / str(number)
    state.mkdir(mode=0o700, exist_ok=True)
    host = FileHost(ledger, plain.identity, state)
    host.speaks_records, host.is_needed = records, needed  # type: ignore[misc]
    if pods is not None:
        given = PodNetworks("kairos0", (pods,), ("10.42.0.0/16",), has_fallback=has_fallback)
        host.pods = given if pods else PodNetworks()
    host.file, host.underlay = directory / f"{number}.json", underlay
    if host.file.exists():  # simulates the persistent ledger
        for file in directory.glob("*.json") if needed else (host.file,):
            take(ledger, json.loads(file.read_text()), settings)
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)  # type: ignore[union-attr]
    async with network.VpnNetwork(settings, timing=timing, allowed=allowed).attach(host) as attachment:
        tasks = [
            asyncio.create_task(read_others(host, settings)),
            asyncio.create_task(report(host, attachment)),
        ]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


def run() -> None:
    """Run the node that the command line describes, until SIGTERM."""
    logging.basicConfig(level=logging.INFO)
    with suppress(asyncio.CancelledError):
        asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3], json.loads(sys.argv[4])))


def preload() -> None:
    """Validate settings once in the fork server, so that forked nodes reuse the validator."""
    VpnSettings.checked({})


if __name__ == "__main__":
    run()
