"""The ledger: a map from (bucket, key) to a signed entry, merged with what peers hold.

Time matters only where an entry comes in: an entry past its lease is refused, and so is one from too far ahead; else a
member could write entries that nobody can replace for years. When our clock was set back, entries that we hold may lie
ahead: they are hidden, give way to any other, and their authors sign them again. The digest changes with every entry
and does not depend on their order, so two nodes compare their whole ledgers by eight bytes.

Readers also see the `archive`: entries that people and programs have set, even past their lease.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import Any, Protocol

from kairos_core.crypto.identity import Identity
from kairos_core.drops import Drop
from kairos_core.errors import ProtocolError
from kairos_core.ledger.archive import Archive
from kairos_core.ledger.buckets import (
    CARRIED,
    Policy,
    check_value,
    is_kept,
    is_writer,
    merge,
    policy_of,
)
from kairos_core.ledger.entry import (
    LEASE,
    SHORT_ID,
    TOMBSTONE,
    Entry,
    Verifier,
    pack,
    sign_entry,
)
from kairos_core.ledger.hybrid_clock import MAX_AHEAD, HybridClock, unix_time
from kairos_core.ledger.over_quota import OverQuota
from kairos_core.ledger.quota import MAKES_ROOM, Demand, Quota
from kairos_core.ledger.republished import unload
from kairos_core.ledger.sketch import Sketch
from kairos_core.model import PeerId
from kairos_core.rate_limit import RateLimiter

AUTHOR_RATE, AUTHOR_BURST = 20.0, 256.0
"""Entries that one author may replace (or have pushed to us unasked) each second, and at once. Stops a member from
keeping every node busy with signatures to verify and entries to pass on; raising it allows more of that. New keys that
we asked for are free: their number is limited (`quota`), and a node that has just joined needs them all."""

MAX_RENEWALS = 224
"""Entries signed again at a time. Together with the 32 that `kairos_core.gossip.republisher` publishes they stay within
the AUTHOR_BURST of other nodes."""

_DIGEST_MASK = (1 << 64) - 1


@dataclass(frozen=True, slots=True)
class Change:
    """A change that readers see: the new entry at a place, and the entry that it replaced."""

    entry: Entry
    previous: Entry | None


class Follower(Protocol):
    """A callback that mirrors the ledger elsewhere. It must neither raise nor write to the ledger."""

    def __call__(self, entry: Entry, *, stands: bool) -> None: ...


class Ledger:
    """All entries that this node knows. Holds no clock: the wall time is an argument."""

    def __init__(self, network: bytes, verifier: Verifier | None = None) -> None:
        self.network = network
        self._verifier = verifier or Verifier()
        self.clock = HybridClock()
        self._entries: dict[tuple[str, str], Entry] = {}
        self._by_short_id: dict[bytes, Entry] = {}
        self.quota = Quota()
        self._declined = OverQuota(self._toggle)
        self.sketch = Sketch(network)
        self._pace = RateLimiter(AUTHOR_RATE, AUTHOR_BURST)
        self._digest = 0
        self._followers: list[Follower] = []
        self.drops: Counter[str] = Counter()
        # These two are no arguments: `Gossip` and `OrderCarrier`, which set them, are themselves made from the ledger.
        self.changed: Callable[[Change], None] = lambda _: None
        """Called with each change that readers see, whichever node wrote or sent the entry."""
        self.is_exempt: Callable[[Entry, float], bool] = lambda _entry, _unix_now: False
        """Says whether an entry is taken even where the ledger is full: an order of the operator."""
        self.archive = Archive(self._recalled)

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def declined(self) -> int:
        """The number of entries of other authors that were declined for lack of room."""
        return len(self._declined)

    @property
    def digest(self) -> bytes:
        """Eight bytes that two ledgers share if (and practically only if) they hold the same entries."""
        return self._digest.to_bytes(SHORT_ID)

    def short_ids(self) -> Iterator[bytes]:
        """Yield the short id of every entry, declined ones included."""
        return chain(self._by_short_id, self._declined)

    def knows(self, short_id: bytes) -> bool:
        """Say whether the ledger holds an entry or has declined it: then no peer need be asked for it."""
        return short_id in self._by_short_id or short_id in self._declined

    def find(self, short_id: bytes) -> Entry | None:
        """Return an entry by the first eight bytes of its id."""
        return self._by_short_id.get(short_id)

    def take(self, raw: bytes, unix_now: float, *, is_ours: bool = False, is_asked: bool = True) -> Change | None:
        """Take an entry as a peer sent it; return the change, None when we hold the entry already.

        `is_ours`: this machine has saved the entry. Then it is taken from ahead too, since a machine without a clock
        battery may start with a clock that is behind its own disk. `is_asked`: we asked for the entry. Then the rate
        limit of its author counts only where it replaces another.

        Raises ProtocolError. The cheap checks come first: a signature is verified only for an entry that would
        change something.
        """
        entry = self._verifier.decode(raw, self.network)
        if self.knows(entry.short_id):
            return None
        if entry.expires_at <= unix_now:
            if is_ours and self.archive.keeps(entry):
                self._recall(entry, unix_now, is_ours=True)
                return None
            raise ProtocolError(Drop.EXPIRED)
        self._check(entry, unix_now, is_ours=is_ours)
        current = self._standing(entry, unix_now)
        if current is not None and merge(current, entry) is current:
            # Signed before the entry that we hold, and perhaps written later: ours may only have been renewed since.
            self._recall(entry, unix_now, is_ours=is_ours)
            raise ProtocolError(Drop.STALE)
        obstacle = self._obstacle(entry, current, unix_now, is_ours=is_ours)
        is_paced = not is_ours and (current is not None or not is_asked)
        if is_paced and not self._pace.has(entry.author, 1.0, unix_now):
            raise ProtocolError(Drop.TOO_FAST)
        if not self._verifier.is_authentic(entry, self.network):
            raise ProtocolError(Drop.BAD_SIGNATURE, entry.bucket)
        if is_paced:  # only now: a forged entry must not cost the author it names
            self._pace.spend(entry.author, 1.0, unix_now)
        self.clock.observe(entry.hlc, unix_now)
        if obstacle:
            self._decline(entry)
            raise ProtocolError(Drop.LEDGER_FULL, obstacle)
        return self._place(entry, unix_now)

    def _check(self, entry: Entry, unix_now: float, *, is_ours: bool) -> None:
        """Make all checks of an entry that need no signature. Raises ProtocolError."""
        if not is_ours and _is_ahead(entry, unix_now):
            raise ProtocolError(Drop.AHEAD, entry.bucket)
        if not is_writer(entry.bucket, entry.key, entry.author):
            raise ProtocolError(Drop.FORGED_AUTHOR, entry.bucket)
        check_value(entry)

    def _recall(self, entry: Entry, unix_now: float, *, is_ours: bool = False) -> None:
        """Put an original into the archive only, if it replaces the one there. Raises ProtocolError."""
        self._check(entry, unix_now, is_ours=is_ours)  # first: what is malformed has no rank
        if not self.archive.is_news(entry, unix_now):
            return
        if not self.archive.has_room(entry):
            raise ProtocolError(Drop.LEDGER_FULL, "archive")
        if not self._verifier.is_authentic(entry, self.network):
            raise ProtocolError(Drop.BAD_SIGNATURE, entry.bucket)
        self.clock.observe(entry.hlc, unix_now)
        self.archive.place(entry, unix_now)

    def _unload(self, carried: Entry, unix_now: float) -> None:
        """Take the originals that a member carries for others, up to the first forged one: each costs a signature."""
        for raw in unload(carried, self.held):
            try:
                original = self._verifier.decode(raw, self.network)
                if not self.archive.keeps(original):
                    raise ProtocolError(Drop.MALFORMED, original.bucket)
                self._recall(original, unix_now)
            except ProtocolError as error:
                is_false = error.drop not in (Drop.AHEAD, Drop.LEDGER_FULL)
                self.drops[Drop.BAD_CARGO if is_false else error.drop] += 1
                if is_false:
                    return

    def write(self, identity: Identity, entry: Entry, unix_now: float) -> Change:
        """Sign an entry of our own with a new stamp, and put it into the ledger.

        Raises ValueError when the bucket's policy or a limit forbids it.
        """
        current = self._standing(entry, unix_now)
        if not is_writer(entry.bucket, entry.key, entry.author) or entry.author != identity.peer_id:
            raise ValueError(f"only the node that the key names may write {entry.bucket}/{entry.key}")
        original = self.archive.get(entry.bucket, entry.key)
        for known in (current, original):
            if known is not None:
                self.clock.observe(known.hlc, unix_now)
        stamp = self.clock.tick(unix_now)
        signed = sign_entry(replace(entry, hlc=stamp, epoch=self._epoch(entry, stamp)), identity, self.network)
        try:
            check_value(signed)
        except ProtocolError as error:
            raise ValueError(f"cannot write {entry.bucket}/{entry.key}: {error}") from error
        if (full := self._lack_of_room(signed, current, original)) and not self.is_exempt(signed, unix_now):
            raise ValueError(f"cannot write {entry.bucket}/{entry.key}: the ledger is full ({full}). {MAKES_ROOM}")
        is_lesser = original is not None and not self.archive.is_news(signed, unix_now)
        if is_lesser or (current is not None and merge(current, signed) is current):
            raise ValueError(f"{entry.bucket}/{entry.key} already holds an entry that stays before this one")
        return self._place(signed, unix_now)

    def _lack_of_room(self, entry: Entry, current: Entry | None, original: Entry | None) -> str:
        """Return the limit that an entry of ours would exceed, "" for none; new values leave some room to others."""
        demand, replaced = Demand.of(entry), Demand.of(current) if current else None
        is_again = original is not None and not original.is_deleted and original.value == entry.value
        if not is_again and (use := self.quota.refusal(demand, replaced)):
            return str(use)
        return self.quota.obstacle(demand, replaced) if self.archive.has_room(entry) else "values of those who are away"

    def held(self, bucket: str, key: str) -> Entry | None:
        """Return the entry within its lease under a key, even where readers see another or none."""
        return self._entries.get((bucket, key))

    def get(self, bucket: str, key: str, unix_now: float) -> Entry | None:
        """Return the entry that readers see under a key: not deleted, not expired, not from too far ahead."""
        entry = self.archive.get(bucket, key) or self._entries.get((bucket, key))
        return entry if entry is not None and is_visible(entry, unix_now) else None

    def read(self, unix_now: float) -> Iterator[Entry]:
        """Yield all entries that readers see."""
        return (entry for entry in self.standing() if is_visible(entry, unix_now))

    def standing(self) -> Iterator[Entry]:
        """Yield the entry to save for each place, even where readers do not see it now."""
        yield from (entry for entry in self._entries.values() if not self._is_archived(entry))
        yield from self.archive

    def follow(self, note: Follower) -> None:
        """Call `note(entry, stands=...)` for each present entry, and from now on for each that is added or removed."""
        for entry in self.standing():
            note(entry, stands=True)
        self._followers.append(note)

    def expire(self, unix_now: float) -> list[Entry]:
        """Forget the entries past their lease, and return those that readers no longer see."""
        over = [entry for entry in self._entries.values() if entry.expires_at <= unix_now]
        for entry in over:
            self._remove(entry)
        gone = [entry for entry in over if not self._is_archived(entry)]
        for entry in self.archive.trim(unix_now):
            self._tell(entry, stands=False)
            gone.append(entry)
        self._declined.trim(self.quota, unix_now)
        return gone

    def renewals(self, peer: PeerId, unix_now: float) -> list[Entry]:
        """Return the entries that this node has to sign again now, MAX_RENEWALS at a time.

        These are its own entries, and those that others set for it (its role, say), since their authors may be gone. An
        entry is due when it is older than a quarter of its lease, or lies ahead since our clock was set back. So is one
        from the archive where the ledger holds another: a node that did not know of the change signed that one again.
        """
        mine = (entry for entry in self.standing() if entry.author == peer or entry.key == str(peer))
        due = (_again(entry) for entry in mine if self._is_due(entry, unix_now) and self._has_room_again(entry))
        return list(islice(due, MAX_RENEWALS))

    def _is_due(self, entry: Entry, unix_now: float) -> bool:
        held = self._entries.get((entry.bucket, entry.key))
        if held is not None and held.id != entry.id:
            return True
        return not entry.is_deleted and (unix_now > entry.signed_at + entry.ttl / 4 or _is_ahead(entry, unix_now))

    def _has_room_again(self, entry: Entry) -> bool:
        """Say whether the ledger still has room for an archived entry; otherwise other members carry it."""
        return self.held(entry.bucket, entry.key) is not None or not self.quota.obstacle(Demand.of(entry))

    def _epoch(self, entry: Entry, hlc: int) -> int:
        """Return the `epoch` to sign: in a `lww` bucket, and for a deletion of a kept entry, the time of writing."""
        is_dated = policy_of(entry.bucket) is Policy.LWW or (entry.is_deleted and self.archive.keeps(entry))
        return int(unix_time(hlc)) if is_dated and not entry.epoch else entry.epoch

    def _standing(self, entry: Entry, unix_now: float) -> Entry | None:
        """Return the entry that a new entry of the same key has to beat."""
        current = self._entries.get((entry.bucket, entry.key))
        return None if current is None or _is_ahead(current, unix_now) else current

    def _obstacle(self, entry: Entry, current: Entry | None, unix_now: float, *, is_ours: bool) -> str:
        """Return the limit that keeps a received entry out, "" if there is room for it.

        Entries that this machine has saved were within the limits when they came. Raises ProtocolError for an entry
        that is not worth a verification.
        """
        if self._declined.is_older(entry):
            raise ProtocolError(Drop.STALE)
        obstacle = "" if is_ours else self.quota.obstacle(Demand.of(entry), Demand.of(current) if current else None)
        if obstacle and self.is_exempt(entry, unix_now):
            return ""
        if obstacle and not self._declined.has_room():
            raise ProtocolError(Drop.LEDGER_FULL, obstacle)
        return obstacle

    def _decline(self, entry: Entry) -> None:
        """Remember a declined entry by its id, and drop the one that it replaces, which is out of date."""
        if (previous := self.held(entry.bucket, entry.key)) is not None:
            self._remove(previous)
        self._declined.add(entry)

    def _place(self, entry: Entry, unix_now: float) -> Change:
        previous = self._entries.get((entry.bucket, entry.key))
        if previous is not None:
            self._remove(previous)
        self._declined.remove(entry.bucket, entry.key)
        self._entries[entry.bucket, entry.key] = entry
        self._by_short_id[entry.short_id] = entry
        self._account(entry, 1)
        change = Change(entry, previous)
        if self.archive.is_news(entry, unix_now):
            self.archive.place(entry, unix_now)
        elif not self._is_archived(entry):
            self._tell(entry, stands=True)
            self.changed(change)
        if entry.bucket == CARRIED:
            self._unload(entry, unix_now)
        return change

    def _recalled(self, entry: Entry, previous: Entry | None) -> None:
        """Report that an original in the archive has replaced another."""
        if previous is not None:
            self._tell(previous, stands=False)
        self._tell(entry, stands=True)
        self.changed(Change(entry, previous))

    def _is_archived(self, entry: Entry) -> bool:
        return self.archive.get(entry.bucket, entry.key) is not None

    def _tell(self, entry: Entry, *, stands: bool) -> None:
        for note in self._followers:
            note(entry, stands=stands)

    def _remove(self, entry: Entry) -> None:
        del self._entries[entry.bucket, entry.key]
        self._by_short_id.pop(entry.short_id, None)
        self._account(entry, -1)
        if not self._is_archived(entry):
            self._tell(entry, stands=False)

    def _account(self, entry: Entry, sign: int) -> None:
        self._toggle(entry.short_id, sign)
        self.quota.account(Demand.of(entry), sign)

    def _toggle(self, short_id: bytes, sign: int) -> None:
        self.sketch.toggle(short_id)
        self._digest = (self._digest + sign * int.from_bytes(short_id)) & _DIGEST_MASK


def is_visible(entry: Entry, unix_now: float) -> bool:
    """Say whether readers see an entry: it is no deletion, and neither past its lease nor too far ahead.

    Kept entries have no end.
    """
    at = entry.signed_at
    return not entry.is_deleted and at - MAX_AHEAD <= unix_now and (unix_now < at + entry.ttl or is_kept(entry))


def shown_from(entry: Entry) -> float:
    """Return the wall time until which an entry counts as from too far ahead."""
    return entry.signed_at - MAX_AHEAD


def shown_until(entry: Entry) -> float:
    """Return the wall time from which readers no longer see an entry."""
    return float("inf") if is_kept(entry) else entry.expires_at


def _again(entry: Entry) -> Entry:
    """Return a copy of an entry to sign again. Its value keeps the time of writing.

    That holds even for a time ahead: a machine whose clock was set back signs such an entry once more later.
    """
    is_undated = policy_of(entry.bucket) is Policy.LWW and not entry.epoch
    return replace(entry, epoch=int(entry.signed_at)) if is_undated else entry


def _is_ahead(entry: Entry, unix_now: float) -> bool:
    return unix_now < shown_from(entry)


def draft(author: PeerId, bucket: str, key: str, value: Any, *, epoch: int = 0) -> Entry:
    """Return an unsigned entry for `Ledger.write`; value None makes a tombstone."""
    if value is None:
        return Entry(bucket, key, b"", author, 0, TOMBSTONE, LEASE, epoch)
    return Entry(bucket, key, pack(value), author, 0, 0, LEASE, epoch)
