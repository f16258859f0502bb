"""Generates a file of signed ledger entries from many authors. A gossip process loads this file at startup."""

from __future__ import annotations

import random
import time
from dataclasses import replace
from pathlib import Path

import msgpack

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import parse_token
from kairos_core.ledger.buckets import VALUES
from kairos_core.ledger.entry import sign_entry
from kairos_core.ledger.hybrid_clock import HybridClock
from kairos_core.ledger.ledger import draft

PER_AUTHOR = 100
VALUE = 64
"""Bytes in each value."""


def write_entries(file: Path, token: str, count: int) -> None:
    """Write the given number of newly signed ledger entries to a file. Each entry takes 100 microseconds."""
    network = Keyring(parse_token(token)).network
    clock = HybridClock()
    chance = random.Random(count)
    raws = []
    for number in range(count):
        if number % PER_AUTHOR == 0:
            author = Identity(chance.randbytes(32))
        unsigned = draft(author.peer_id, VALUES, f"entry/{number}", chance.randbytes(VALUE // 2).hex())
        raws.append(sign_entry(replace(unsigned, hlc=clock.tick(time.time())), author, network).raw)
    file.write_bytes(msgpack.packb(raws))
