"""The discovery plugin of simulated machines. It broadcasts on the LAN, for a fraction of the CPU time of mDNS."""

from __future__ import annotations

import asyncio
import socket

from kairos_core import Address, Discovery, DiscoveryHost, Register, hookimpl
from kairos_testing.virtual.system.sockets import BROADCAST

PORT = 5354

WAITING_PAUSE = 4.0
"""The most seconds between two announcements while the node waits for peers."""

LONGEST_PAUSE = 60.0


class BroadcastDiscovery(Discovery):
    """Broadcasts `query PORT NAME...`, to which all others reply with `answer PORT NAME...`.

    A member that hears a name that it accepts connects to the sender.
    """

    async def run(self, beacon: DiscoveryHost) -> None:
        loop = asyncio.get_running_loop()
        with socket.socket(type=socket.SOCK_DGRAM) as lan:
            lan.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            lan.bind(("", PORT))
            loop.add_reader(lan, _receive, lan, beacon)
            try:
                pause = 1.0
                while True:
                    lan.sendto(_message("query", beacon), (BROADCAST, PORT))
                    await asyncio.sleep(pause)
                    pause = min(2 * pause, WAITING_PAUSE if beacon.is_waiting else LONGEST_PAUSE)
            finally:
                loop.remove_reader(lan)


def _message(kind: str, beacon: DiscoveryHost) -> bytes:
    return " ".join((kind, str(beacon.port), *beacon.names().announce)).encode()


def _receive(lan: socket.socket, beacon: DiscoveryHost) -> None:
    data, (host, _) = lan.recvfrom(1500)
    kind, port, *names = data.decode().split()
    if kind == "query":
        lan.sendto(_message("answer", beacon), (host, PORT))
    if not beacon.names().accept.isdisjoint(names):
        beacon.found(Address(host, int(port)))


@hookimpl
def register_discovery(register: Register[Discovery]) -> None:
    register("broadcast", BroadcastDiscovery)
