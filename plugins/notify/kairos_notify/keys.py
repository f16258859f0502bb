"""Finds the key of a destination on a sender. A new master or a replacement asks the other senders for it.

A new worker does not get it, because anyone with the network token can add one. A key from another sender is saved as
`notify/ID.key` in the state directory, sealed for this machine.
"""

from __future__ import annotations

import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from kairos_core import JobHost
from kairos_core.host.files import write_whole
from kairos_notify.destinations import Destination
from kairos_notify.naming import NAME
from kairos_notify.senders import ask, may_send, senders_of
from kairos_sdk.host.blocking import finish_in_thread

ASK_AGAIN = 120.0
"""Seconds between two attempts to get a key."""


class Keys:
    """The keys of this machine. Those from other senders are saved, still sealed, so that they outlive the giver."""

    def __init__(self, host: JobHost) -> None:
        self._host = host
        self._directory = host.state_directory / NAME
        self._keys: dict[str, bytes] = {}
        self._next_attempt: dict[str, float] = {}

    async def find(self, destination: Destination) -> bytes | None:
        """Return the key of a destination, or None if this machine is not one of its senders."""
        if not may_send(self._host, destination, self._host.me.peer):
            return None
        key = self._keys.get(destination.id) or self._read(destination) or await self._fetch(destination)
        if key:
            self._keys[destination.id] = key
        return key

    def keep_only(self, ids: Collection[str]) -> None:
        """Forget the keys of all other destinations, and delete their files."""
        self._keys = {each: key for each, key in self._keys.items() if each in ids}
        self._next_attempt = {each: at for each, at in self._next_attempt.items() if each in ids}
        with suppress(OSError):
            for path in self._directory.glob("[0-9a-f]" * 16 + ".*"):  # with --state, others may be the user's
                if path.stem not in ids:
                    path.unlink()

    def _path(self, destination: Destination) -> Path:
        return self._directory / f"{destination.id}.key"

    def _read(self, destination: Destination) -> bytes | None:
        try:
            sealed = destination.sealed_keys.get(self._host.me.peer) or self._path(destination).read_bytes()
        except OSError:
            return None
        return destination.open_key(self._host.identity, sealed)

    async def _fetch(self, destination: Destination) -> bytes | None:
        host = self._host
        givers = [each.peer for each in senders_of(host, destination) if each.is_alive and each.peer != host.me.peer]
        if not givers or time.monotonic() < self._next_attempt.get(destination.id, 0.0):
            return None
        self._next_attempt[destination.id] = time.monotonic() + ASK_AGAIN
        for peer in givers:
            answer = await ask(host, peer, {"request": "key", "id": destination.id}) or {}
            try:
                sealed = bytes.fromhex(str(answer.get("key", "")))
            except ValueError:
                continue
            if key := destination.open_key(host.identity, sealed):
                with suppress(OSError):  # a full disk must not keep this machine from reporting it
                    self._directory.mkdir(mode=0o700, exist_ok=True)
                    await finish_in_thread(write_whole, self._path(destination), sealed)
                return key
        return None
