"""Stores the Kairos ledger in a plain file, `ledger.journal`, as a snapshot followed by batches of later changes."""

from kairos_core import LedgerStore, Register, hookimpl
from kairos_store_files.store import FilesStore

__all__ = ["FilesStore", "register_ledger_store"]


@hookimpl
def register_ledger_store(register: Register[LedgerStore]) -> None:
    """Register the ledger store plugin `files`."""
    register("files", FilesStore)
