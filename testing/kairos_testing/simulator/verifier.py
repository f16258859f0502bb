"""Decodes each ledger entry once for all simulated nodes, so that a thousand ledgers share their entries."""

from __future__ import annotations

from kairos_core.crypto.identity import Identity
from kairos_core.ledger.entry import Entry, Verifier
from kairos_core.ledger.ledger import Change, Ledger


class SharedVerifier(Verifier):
    """Caches decoded ledger entries and signature checks for all nodes. The results depend only on an entry's bytes."""

    def __init__(self) -> None:
        self._entries: dict[bytes, Entry] = {}
        self._verdicts: dict[tuple[bytes, bytes], bool] = {}
        self._vouched: set[bytes] = set()

    def decode(self, raw: bytes, network: bytes) -> Entry:
        """Decode a ledger entry, or return the cached result. Raises ProtocolError."""
        entry = self._entries.get(raw)
        if entry is None:
            entry = self._entries[raw] = super().decode(raw, network)
        return entry

    def vouch(self, entry: Entry) -> None:
        """Mark a ledger entry as authentic without verifying it, because an honest node has just signed it."""
        self._entries[entry.raw] = entry
        self._verdicts[entry.id, entry.signature] = True
        self._vouched.add(entry.id)

    def has_vouched(self, entry: Entry) -> bool:
        """Return True if an honest node of this simulation signed the entry."""
        return entry.id in self._vouched

    def is_authentic(self, entry: Entry, network: bytes) -> bool:
        place = (entry.id, entry.signature)
        verdict = self._verdicts.get(place)
        if verdict is None:
            verdict = self._verdicts[place] = super().is_authentic(entry, network)
        return verdict


class VouchingLedger(Ledger):
    """A ledger that marks the entries it signs as verified, so that other simulated nodes skip the signature check."""

    def __init__(self, network: bytes, verifier: SharedVerifier) -> None:
        super().__init__(network, verifier)
        self._vouch = verifier.vouch

    def write(self, identity: Identity, entry: Entry, unix_now: float) -> Change:
        """Sign and store an entry, and mark it as authentic. Raises ValueError."""
        change = super().write(identity, entry, unix_now)
        self._vouch(change.entry)
        return change
