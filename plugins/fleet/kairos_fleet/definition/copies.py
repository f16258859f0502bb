"""The copies outside the cluster that its definition expects, and how that list changes. No I/O.

A writer's own ledger entry expires a day after it was last online, so it cannot be what says that a copy is expected.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from kairos_core import PeerId
from kairos_core.cluster.machine_names import safe_name
from kairos_fleet.messages import number
from kairos_sdk.offsite_settings import SECTION
from kairos_sdk.text import clean

MIRROR = "p2p.backup.mirror"

SETTINGS = (SECTION, MIRROR)
"""The settings that make a copy. A definition expects at most one copy for each."""

MAX_DESTINATION = 400
"""Characters of a destination in the ledger."""

ENDED = "fleet/ended-copy/"
"""With the `since` of a copy, the key of the value by which the owner gives up a copy from a machine's own files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpectedCopy:
    """A copy that the machine `peer` should write. Without a `peer`, the masters write it.

    `applied` is the hash of the applied settings that ask for it, or empty if the machine's own files do. `since` is
    when a master first saw it. The `destination` of a mirror may be empty.
    """

    setting: str
    destination: str = ""
    peer: str = ""
    name: str = ""
    applied: str = ""
    since: int = 0

    @property
    def is_bucket(self) -> bool:
        """True if only a master can write it."""
        return self.destination.startswith("s3://")

    @property
    def ending_key(self) -> str:
        """The key in the bucket `values` that ends this expectation, unless the copy is `applied`."""
        return f"{ENDED}{self.since}"


def read_copies(value: Any) -> tuple[ExpectedCopy, ...]:
    """Parse the untrusted `copies` of a definition. Raises one of `record.INVALID`."""
    return tuple(_read_copy(each) for each in value[: len(SETTINGS)] if each["setting"] in SETTINGS)


def _read_copy(value: Any) -> ExpectedCopy:
    peer = PeerId.parse(value["peer"]) if value["peer"] else None
    return ExpectedCopy(
        setting=value["setting"],
        destination=clean(value["destination"], MAX_DESTINATION),
        peer=str(peer) if peer else "",
        name=safe_name(clean(value["name"]), peer) if peer else "",
        applied=clean(value["applied"]),
        since=number(value, "since"),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Sighting:
    """What a master sees of one of the `SETTINGS`.

    `applied` is the hash of the applied settings, and `wanted` the copy that they ask for. A machine that has become
    a master since they were encrypted may be unable to read them. `writers` are the online machines that report a copy.
    """

    applied: str = ""
    is_readable: bool = True
    wanted: ExpectedCopy | None = None
    writers: Sequence[ExpectedCopy] = ()
    names: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    """The peer ID and the name of each member, by its own peer ID and by those of the machines that it has replaced."""
    is_given_up: bool = False
    """True if the expected writer runs without the setting, or the owner has set its `ending_key`."""


def next_copy(old: ExpectedCopy | None, seen: Sighting, now: int) -> ExpectedCopy | None:
    """Return the copy to expect from now on. The absence of its writer never ends one."""
    if seen.wanted is not None:
        return _applied_copy(old, seen.wanted, seen)
    if old and old.applied and (seen.is_readable or old.applied != seen.applied):
        old = None
    if old and old.applied and not old.peer:
        return old
    if not seen.writers:
        return None if seen.is_given_up else old
    writer = next((each for each in seen.writers if old and each.peer == old.peer), seen.writers[0])
    if old and (old.peer, old.destination) == (writer.peer, writer.destination):
        return old
    # If the applied settings are the source, it must end with them. They can be read again after their next change.
    return replace(writer, applied="" if seen.is_readable else seen.applied, since=now)


def _applied_copy(old: ExpectedCopy | None, wanted: ExpectedCopy, seen: Sighting) -> ExpectedCopy:
    wanted = replace(wanted, applied=seen.applied)
    if wanted.is_bucket:
        return wanted
    # Settings for a role or a site name no machine.
    peer = wanted.peer or next((each.peer for each in seen.writers), "")
    if peer in seen.names:
        peer, name = seen.names[peer]
        return replace(wanted, peer=peer, name=name)
    if old and old.peer and (old.applied == seen.applied or peer in ("", old.peer)):
        return replace(wanted, peer=old.peer, name=old.name)
    return replace(wanted, name=safe_name("", PeerId.parse(peer))) if peer else wanted
