"""Continues downloads from peers after an outage, and knows how far they are."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from kairos_sdk.blobs.store import Blob
from kairos_sdk.blobs.transfer import Blobs
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.transfers.retry import MAX_OUTAGE, retry_outages
from kairos_sdk.transfers.watch import TransferState


@dataclass(slots=True, eq=False)
class _Running:
    blob: Blob
    interrupted_at: int = -1
    """The bytes that had arrived when the last attempt failed."""


class Downloads:
    """The downloads into one store that wait for a lost connection."""

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._running: set[_Running] = set()

    async def complete(
        self, blob: Blob, fetch: Callable[[], Awaitable[Path]], *, seconds: float = MAX_OUTAGE, has_source: bool = False
    ) -> Path:
        """Repeat `fetch`, which calls `Blobs.fetch`, during an outage of up to `seconds`. Raises OperationError.

        Before the first bytes it waits only with `has_source`, which says that a source is expected to be running.
        Otherwise a search among lost machines would take that long to fail.
        """
        running = _Running(blob)

        async def attempt() -> Path:
            try:
                return await fetch()
            except OutageError as error:
                running.interrupted_at = self._blobs.progress(blob)
                if running.interrupted_at or has_source:
                    raise
                raise OperationError(str(error)) from None

        self._running.add(running)
        try:
            return await retry_outages(attempt, done=lambda: self._blobs.progress(blob), seconds=seconds)
        except OutageError as error:
            raise OutageError(f"the connection is lost; the next attempt continues the download ({error})") from None
        finally:
            self._running.remove(running)

    def state(self) -> TransferState:
        """Return the sum of the running downloads."""
        done = {each.blob: self._blobs.progress(each.blob) for each in self._running}
        is_waiting = any(each.interrupted_at == done[each.blob] for each in self._running)
        return TransferState(done=sum(done.values()), total=sum(blob.size for blob in done), is_waiting=is_waiting)
