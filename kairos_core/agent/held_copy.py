"""Keeps a copy of a disk with Kubernetes out of the network, with its data, until its owner decides.

Such a machine runs no node: peers would take it for the original, and would not notice if the original failed. It only
tells the original that it exists, so that the status can name it. A file keeps the verdict, because after a power cut
the copy may start first, and its data is outdated by then.
"""

import asyncio
import json
import logging
import random
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.errors import KairosError, StoreError
from kairos_core.gossip.state_machine import Gossip
from kairos_core.host.files import write_whole
from kairos_core.interfaces import Engine, Transport
from kairos_core.ledger.buckets import COPIES
from kairos_core.ledger.ledger import Ledger, draft
from kairos_core.model import Address
from kairos_core.system.files import is_present

logger = logging.getLogger(__name__)

REMINDER_INTERVAL = 10.0
"""Seconds between two messages to the original. It must be well below `clone_detection.CLONE_LIFETIME`."""


@dataclass(frozen=True, slots=True)
class CopyMark:
    """The file `copied-from` in a state directory. It has the addresses of the original."""

    state: Path

    @property
    def file(self) -> Path:
        return self.state / "copied-from"

    def exists(self) -> bool:
        return is_present(self.file)

    def write(self, original: list[Address]) -> None:
        """Create the file. Raises StoreError."""
        try:
            write_whole(self.file, json.dumps(list(map(str, original))).encode())
        except OSError as error:
            raise StoreError(
                f"this machine's disk is a copy of a running machine's, and {self.file} cannot be written: "
                f"{error.strerror}. Switch this machine off"
            ) from error

    def original(self) -> list[Address]:
        """Return the addresses of the original. A damaged file has none, and still counts as a mark."""
        with suppress(OSError, ValueError, TypeError):
            return [Address.parse(str(each)) for each in json.loads(self.file.read_bytes())]
        return []

    def remove(self) -> bool:
        """Delete the file, and return True if it existed. Raises StoreError."""
        if not self.exists():
            return False
        try:
            self.file.unlink()
        except OSError as error:
            raise StoreError(f"cannot remove {self.file}: {error.strerror}. Run as root, or check the disk") from error
        return True


async def stop_kubernetes(engine: Engine) -> None:
    """Stop Kubernetes, also at boot, and keep its data. Tries until that works."""
    while True:
        try:
            if service := await engine.service():
                await service.stop()
            if datastore := engine.datastore():
                await datastore.stop_api()  # the API server may be a container, which outlives the service
        except KairosError as error:
            logger.error("cannot stop Kubernetes on this copy of a disk: %s", error)
            await asyncio.sleep(REMINDER_INTERVAL)
        else:
            return


def remind(
    original: list[Address], description: Mapping[str, Any], identity: Identity, keyring: Keyring, transport: Transport
) -> None:
    """Send this machine's description to the original. No other machine may hear this identity from here."""
    gossip = Gossip(identity, keyring, Ledger(keyring.network), random.SystemRandom())  # it knows no peers
    me = identity.peer_id
    entry = gossip.write(draft(me, COPIES, str(me), description), time.monotonic(), time.time()).entry
    for address in original:
        gossip.push(entry, address, time.time())
    for datagram, address in gossip.datagrams_to_send():
        transport.send(datagram, address)
