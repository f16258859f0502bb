"""The ledger: a map from (bucket, key) to a signed entry, merged with the ledgers of peers.

Time is checked when an entry arrives: expired entries are rejected, and so are entries dated too far ahead, which could
otherwise not be replaced for years. After the local clock is set back, stored entries may be in the future: they are
hidden, lose to any other entry, and are signed again by their authors. The digest covers all entries, independent of
their order, so two nodes compare their whole ledgers with eight bytes.

Reads include the `archive`, which keeps persistent entries after their lease expires.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import Any, Protocol

from kairos_core.crypto.identity import Identity
from kairos_core.errors import ProtocolError
from kairos_core.ledger.archive import Archive, Place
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
from kairos_core.ledger.republished import originals_in
from kairos_core.ledger.sketch import Sketch
from kairos_core.model import PeerId
from kairos_core.net.drops import Drop
from kairos_core.net.rate_limit import RateLimiter

AUTHOR_RATE = 20.0
"""Entries per second that one author may replace, or push unrequested. The limit stops a member from overloading every
node with signatures to verify and entries to forward. New keys that this node requested are exempt: `quota` limits
their number, and a joining node needs them all."""

AUTHOR_BURST = 256.0
"""Entries that one author may replace, or push unrequested, in one burst."""

MAX_RENEWALS = 224
"""Maximum entries renewed in one batch. Together with the 32 that `kairos_core.gossip.republisher` publishes, they stay
within the AUTHOR_BURST of other nodes."""

_DIGEST_MASK = (1 << 64) - 1


@dataclass(frozen=True, slots=True)
class Change:
    """A change that ledger readers can see: the new entry, and the entry that it replaced."""

    entry: Entry
    previous: Entry | None


class Follower(Protocol):
    """A callback that the ledger calls when an entry is added (`stands=True`) or removed.

    The callback must not raise or write to the ledger.
    """

    def __call__(self, entry: Entry, *, stands: bool) -> None: ...


class Ledger:
    """All ledger entries that this node knows. The class reads no clock; callers pass the current time."""

    def __init__(self, network: bytes, verifier: Verifier | None = None) -> None:
        self.network = network
        self._verifier = verifier or Verifier()
        self.clock = HybridClock()
        self._entries: dict[tuple[str, str], Entry] = {}
        self._by_short_id: dict[bytes, Entry] = {}
        self.quota = Quota()
        self._declined = OverQuota(self._toggle)
        self.sketch = Sketch(network)
        self._rate_limiter = RateLimiter(AUTHOR_RATE, AUTHOR_BURST)
        self._digest = 0
        self._followers: list[Follower] = []
        self.drops: Counter[str] = Counter()
        # Not constructor arguments, because `Gossip` and `OrderPublisher`, which set them, need the ledger first.
        self.changed: Callable[[Change], None] = lambda _: None
        """Called for each visible change, local or remote."""
        self.is_exempt: Callable[[Entry, float], bool] = lambda _entry, _unix_now: False
        """Returns True for an entry that even a full ledger accepts: a signed order."""
        self.archive = Archive(self._on_archived)
        self.outdated: set[Place] = set()
        """The keys for which a peer has renewed an older value than the archive's. The caller clears this set."""

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def declined(self) -> int:
        """The number of other authors' entries that were declined because they exceed a quota."""
        return len(self._declined)

    @property
    def digest(self) -> bytes:
        """An 8-byte checksum of the ledger. In practice, equal checksums mean that two ledgers have equal entries."""
        return self._digest.to_bytes(SHORT_ID)

    def short_ids(self) -> Iterator[bytes]:
        """Yield the short ID of every known entry, including entries that were not stored for lack of space."""
        return chain(self._by_short_id, self._declined)

    def knows(self, short_id: bytes) -> bool:
        """Return True if the ledger holds the entry or has declined it, so it need not be requested."""
        return short_id in self._by_short_id or short_id in self._declined

    def find(self, short_id: bytes) -> Entry | None:
        """Return an entry by the first eight bytes of its id."""
        return self._by_short_id.get(short_id)

    def take(self, raw: bytes, unix_now: float, *, is_ours: bool = False, is_asked: bool = True) -> Change | None:
        """Validate and merge an encoded entry. Return the change, or None if the entry is already known.

        `is_ours`: the entry comes from this machine's disk. It may then be dated in the future, because a machine
        without a clock battery can start with an old time. `is_asked`: this node requested the entry, so its author's
        rate limit applies only if it replaces another.

        Raises ProtocolError. Cheap checks come first: the signature is verified only if the entry would change
        something.
        """
        entry = self._verifier.decode(raw, self.network)
        if self.knows(entry.short_id):
            return None
        if entry.expires_at <= unix_now:
            # A persistent value from the disk outlives its lease, in the archive.
            if is_ours and self.archive.keeps(entry):
                self._archive_entry(entry, unix_now, is_ours=True)
                return None
            raise ProtocolError(Drop.EXPIRED)
        self._check(entry, unix_now, is_ours=is_ours)
        current = self._competitor(entry, unix_now)
        if current is not None and merge(current, entry) is current:
            # Signed earlier than the stored entry, but perhaps written later: the stored one may be a mere renewal.
            self._archive_entry(entry, unix_now, is_ours=is_ours)
            raise ProtocolError(Drop.STALE)
        obstacle = self._exceeded_limit(entry, current, unix_now, is_ours=is_ours)
        is_rate_limited = not is_ours and (current is not None or not is_asked)
        if is_rate_limited and not self._rate_limiter.has(entry.author, 1.0, unix_now):
            raise ProtocolError(Drop.TOO_FAST)
        if not self._verifier.is_authentic(entry, self.network):
            raise ProtocolError(Drop.BAD_SIGNATURE, entry.bucket)
        if is_rate_limited:  # after verification, so that forgeries cannot use up the real author's rate
            self._rate_limiter.spend(entry.author, 1.0, unix_now)
        self.clock.observe(entry.hlc, unix_now)
        if obstacle:
            # Its ID is remembered, so that the digests still match and peers do not offer the entry again.
            self._decline(entry)
            raise ProtocolError(Drop.LEDGER_FULL, obstacle)
        return self._place(entry, unix_now)

    def _check(self, entry: Entry, unix_now: float, *, is_ours: bool) -> None:
        """Validate an entry, except for its signature. Raises ProtocolError."""
        if not is_ours and _is_ahead(entry, unix_now):
            raise ProtocolError(Drop.AHEAD, entry.bucket)
        if not is_writer(entry.bucket, entry.key, entry.author):
            raise ProtocolError(Drop.FORGED_AUTHOR, entry.bucket)
        check_value(entry)

    def _archive_entry(self, entry: Entry, unix_now: float, *, is_ours: bool = False) -> None:
        """Store an entry only in the archive, if it wins against the archived version. Raises ProtocolError."""
        self._check(entry, unix_now, is_ours=is_ours)  # first, because a malformed entry has no rank
        if not self.archive.is_news(entry, unix_now):
            return
        if not self.archive.has_room(entry):
            raise ProtocolError(Drop.LEDGER_FULL, "archive")
        if not self._verifier.is_authentic(entry, self.network):
            raise ProtocolError(Drop.BAD_SIGNATURE, entry.bucket)
        self.clock.observe(entry.hlc, unix_now)
        self.archive.place(entry, unix_now)

    def _archive_republished(self, republished: Entry, unix_now: float) -> None:
        """Archive the entries that a member has republished for offline nodes. Stop at the first invalid entry."""
        for raw in originals_in(republished, self.held):
            try:
                original = self._verifier.decode(raw, self.network)
                if not self.archive.keeps(original):
                    raise ProtocolError(Drop.MALFORMED, original.bucket)
                self._archive_entry(original, unix_now)
            except ProtocolError as error:
                is_invalid = error.drop not in (Drop.AHEAD, Drop.LEDGER_FULL)
                self.drops[Drop.BAD_CARGO if is_invalid else error.drop] += 1
                if is_invalid:
                    return

    def write(self, identity: Identity, entry: Entry, unix_now: float) -> Change:
        """Sign an entry of this node with a new timestamp, and store it in the ledger.

        Raises ValueError when the bucket's policy or a limit forbids it.
        """
        current = self._competitor(entry, unix_now)
        if not is_writer(entry.bucket, entry.key, entry.author) or entry.author != identity.peer_id:
            raise ValueError(
                f"cannot write the ledger entry {entry.bucket}/{entry.key}: only the node whose ID is in the key may "
                "write it"
            )
        original = self.archive.get(entry.bucket, entry.key)
        # The new timestamp must be later than those of the versions that it replaces, even if their clock was
        # ahead.
        for known in (current, original):
            if known is not None:
                self.clock.observe(known.hlc, unix_now)
        stamp = self.clock.tick(unix_now)
        signed = sign_entry(replace(entry, hlc=stamp, epoch=self._epoch(entry, stamp)), identity, self.network)
        try:
            check_value(signed)
        except ProtocolError as error:
            raise ValueError(f"cannot write {entry.bucket}/{entry.key}: {error}") from error
        if (full := self._exceeded_local_limit(signed, current, original)) and not self.is_exempt(signed, unix_now):
            raise ValueError(f"cannot write {entry.bucket}/{entry.key}: the ledger is full ({full}). {MAKES_ROOM}")
        is_lesser = original is not None and not self.archive.is_news(signed, unix_now)
        if is_lesser or (current is not None and merge(current, signed) is current):
            raise ValueError(
                f"cannot write the ledger entry {entry.bucket}/{entry.key}: an existing entry takes precedence"
            )
        return self._place(signed, unix_now)

    def _exceeded_local_limit(self, entry: Entry, current: Entry | None, original: Entry | None) -> str:
        """Return the name of the size limit that a write by this node would exceed, or "" if the entry fits.

        The limits for new values are lower, so that some space stays free.
        """
        demand = Demand.of(entry)
        replaced = Demand.of(current) if current else None
        # Publishing an archived value again adds no new value, so the lower limits do not apply.
        is_again = original is not None and not original.is_deleted and original.value == entry.value
        if not is_again and (use := self.quota.refusal(demand, replaced)):
            return str(use)
        return self.quota.obstacle(demand, replaced) if self.archive.has_room(entry) else "values of offline machines"

    def held(self, bucket: str, key: str) -> Entry | None:
        """Return the entry stored for an entry key, even if readers cannot see it. The archive is not searched."""
        return self._entries.get((bucket, key))

    def get(self, bucket: str, key: str, unix_now: float) -> Entry | None:
        """Return the visible entry for a key: not deleted, not expired, and not dated too far ahead."""
        entry = self.archive.get(bucket, key) or self._entries.get((bucket, key))
        return entry if entry is not None and is_visible(entry, unix_now) else None

    def read(self, unix_now: float) -> Iterator[Entry]:
        """Yield all visible entries."""
        return (entry for entry in self.standing() if is_visible(entry, unix_now))

    def standing(self) -> Iterator[Entry]:
        """Yield the entries to save on disk: the winning version for each entry key, even if it is not visible."""
        yield from (entry for entry in self._entries.values() if not self._is_archived(entry))
        yield from self.archive

    def follow(self, note: Follower) -> None:
        """Register a callback: `note` is called for each existing entry, and later for each added or removed one."""
        for entry in self.standing():
            note(entry, stands=True)
        self._followers.append(note)

    def expire(self, unix_now: float) -> list[Entry]:
        """Remove expired entries, and return those that are no longer visible."""
        over = [entry for entry in self._entries.values() if entry.expires_at <= unix_now]
        for entry in over:
            self._remove(entry)
        gone = [entry for entry in over if not self._is_archived(entry)]
        for entry in self.archive.trim(unix_now):
            self._notify(entry, stands=False)
            gone.append(entry)
        self._declined.trim(self.quota, unix_now)
        return gone

    def renewals(self, peer: PeerId, unix_now: float, *, among: Iterable[Place] | None = None) -> list[Entry]:
        """Return up to MAX_RENEWALS entries that this node must sign again now so that they do not expire.

        These are its own entries, and those that others set for it (such as its role), whose authors may be offline. An
        entry is due after a quarter of its lease, or if it is in the future because the clock was set back. An archived
        entry is also due if the ledger holds a different one, which a node renewed without knowing of the change.
        `among` limits the search to these keys of the archive.
        """
        entries = self.standing() if among is None else filter(None, (self.archive.get(*place) for place in among))
        mine = (entry for entry in entries if entry.author == peer or entry.key == str(peer))
        due = (_renewal_of(entry) for entry in mine if self._is_due(entry, unix_now) and self._has_room_again(entry))
        return list(islice(due, MAX_RENEWALS))

    def _is_due(self, entry: Entry, unix_now: float) -> bool:
        held = self._entries.get((entry.bucket, entry.key))
        if held is not None and held.id != entry.id:
            return True
        return not entry.is_deleted and (unix_now > entry.signed_at + entry.ttl / 4 or _is_ahead(entry, unix_now))

    def _has_room_again(self, entry: Entry) -> bool:
        """Return True if the ledger has room for this node to renew an archived entry.

        If there is no room, other members republish the entry.
        """
        return self.held(entry.bucket, entry.key) is not None or not self.quota.obstacle(Demand.of(entry))

    def _epoch(self, entry: Entry, hlc: int) -> int:
        """Return the value to store in an entry's `epoch` field.

        For shared values and for deletions of persistent entries, this value is the time of the original write.
        """
        is_dated = policy_of(entry.bucket) is Policy.LWW or (entry.is_deleted and self.archive.keeps(entry))
        return int(unix_time(hlc)) if is_dated and not entry.epoch else entry.epoch

    def _competitor(self, entry: Entry, unix_now: float) -> Entry | None:
        """Return the stored entry that a new entry for the same key competes with."""
        current = self._entries.get((entry.bucket, entry.key))
        # An entry that is dated too far ahead would otherwise win against every write until its time comes.
        return None if current is None or _is_ahead(current, unix_now) else current

    def _exceeded_limit(self, entry: Entry, current: Entry | None, unix_now: float, *, is_ours: bool) -> str:
        """Return the limit that a received entry exceeds, or "" if there is room for it.

        Entries from this machine's disk were within the limits when they arrived. Raises ProtocolError if the entry can
        be rejected without verifying its signature.
        """
        if self._declined.is_older(entry):
            raise ProtocolError(Drop.STALE)
        if is_ours:
            return ""
        replaced = Demand.of(current) if current else None
        obstacle = self.quota.obstacle(Demand.of(entry), replaced)
        if obstacle and self.is_exempt(entry, unix_now):
            return ""
        if obstacle and not self._declined.has_room():
            raise ProtocolError(Drop.LEDGER_FULL, obstacle)
        return obstacle

    def _decline(self, entry: Entry) -> None:
        """Store only the ID of an entry that exceeds a size limit, and remove the older version of that entry."""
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
            self._notify(entry, stands=True)
            self.changed(change)
        else:
            self.outdated.add((entry.bucket, entry.key))
        if entry.bucket == CARRIED:
            self._archive_republished(entry, unix_now)
        return change

    def _on_archived(self, entry: Entry, previous: Entry | None) -> None:
        """Notify the callbacks that an archived entry was added or replaced."""
        if previous is not None:
            self._notify(previous, stands=False)
        self._notify(entry, stands=True)
        self.changed(Change(entry, previous))

    def _is_archived(self, entry: Entry) -> bool:
        return self.archive.get(entry.bucket, entry.key) is not None

    def _notify(self, entry: Entry, *, stands: bool) -> None:
        for note in self._followers:
            note(entry, stands=stands)

    def _remove(self, entry: Entry) -> None:
        del self._entries[entry.bucket, entry.key]
        self._by_short_id.pop(entry.short_id, None)
        self._account(entry, -1)
        if not self._is_archived(entry):
            self._notify(entry, stands=False)

    def _account(self, entry: Entry, sign: int) -> None:
        self._toggle(entry.short_id, sign)
        self.quota.account(Demand.of(entry), sign)

    def _toggle(self, short_id: bytes, sign: int) -> None:
        self.sketch.toggle(short_id)
        # A sum does not depend on the order in which entries arrive, and one entry can be subtracted again.
        self._digest = (self._digest + sign * int.from_bytes(short_id)) & _DIGEST_MASK


def is_visible(entry: Entry, unix_now: float) -> bool:
    """Return True if an entry is unexpired or persistent, and is neither deleted nor dated too far in the future."""
    at = entry.signed_at
    return not entry.is_deleted and at - MAX_AHEAD <= unix_now and (unix_now < at + entry.ttl or is_kept(entry))


def shown_from(entry: Entry) -> float:
    """Return the time at which an entry that is dated in the future becomes visible."""
    return entry.signed_at - MAX_AHEAD


def shown_until(entry: Entry) -> float:
    """Return the wall time at which an entry stops being visible."""
    return float("inf") if is_kept(entry) else entry.expires_at


def _renewal_of(entry: Entry) -> Entry:
    """Return a copy of an entry to sign again, preserving the time at which its value was written.

    Even a future write time is preserved: a machine whose clock was set back renews the entry again later.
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
