"""The interface of the plugins that store the ledger."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StoreBatch:
    """Changes to save atomically: `put` holds (bucket, key, signed bytes), and `delete` holds (bucket, key)."""

    put: tuple[tuple[str, str, bytes], ...] = ()
    delete: tuple[tuple[str, str], ...] = ()


class LedgerStore(ABC):
    """Stores the ledger on this machine. Calls come from one thread at a time and may block."""

    @abstractmethod
    def load(self) -> Iterable[bytes]:
        """Return all saved entries.

        Raises StoreError. A damaged store must never be emptied silently: move it aside and name its new path in the
        error. The next call returns the entries that could be recovered, often none.
        """

    @abstractmethod
    def save(self, batch: StoreBatch) -> None:
        """Save a batch atomically; after the return it survives kill -9. If a key is in both lists, `put` wins.

        Raises StoreError (for example: disk full); the same batch may be saved again later.
        """

    def rewrite(self, batch: StoreBatch) -> None:
        """Replace the whole store with the batch's `put` entries. Called after `load` returned corrupted entries.

        Raises StoreError. The default only saves the batch, so corrupted entries are reported again at the next start.
        """
        self.save(batch)

    @abstractmethod
    def close(self) -> None:
        """Close the files of the ledger store."""
