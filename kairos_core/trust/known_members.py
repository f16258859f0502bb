"""Tracks all members that must receive the next network secret, even those offline for months. No I/O.

A machine's ledger entries expire after a day. So each node remembers the machines that it has seen, and publishes those
missing from the ledger (`away/<peer id>`) for bridges and new nodes. The recipients of the latest secret version count
too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Any

from kairos_core.ledger.buckets import AWAY, PEERS
from kairos_core.ledger.entry import Entry, pack
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import PeerId
from kairos_core.trust.enrollment import plain_name
from kairos_core.trust.proof import PROOF
from kairos_core.trust.secret_rotation import SecretRotation
from kairos_core.trust.signed_orders import ROLE

MAX_LISTED = 150
"""Absent machines in one node's entry, which has room for 16 kB. Other nodes list the rest."""

MAX_LIST_BYTES = 15_500
"""The size of that entry. With many long names and network ids, it lists fewer machines."""

MAX_NETWORK_ID = 253
"""Characters of a network id that are remembered. Members report their own."""

MAX_REMEMBERED = 4096
"""Maximum machines that a node remembers; the earliest are kept. Stops fake identities from filling the disk."""


@dataclass(frozen=True, slots=True)
class KnownMember:
    """One member, as listed to the administrator before and after a secret rotation."""

    peer: PeerId
    name: str
    is_bridge: bool = False
    is_alive: bool = False
    is_new: bool = False  # no rotation or admission has named it yet
    can_follow: bool = True  # as far as is known, it trusts this operator key
    has_secret: bool = False
    network_id: str = ""  # its cluster; empty if the stored list does not say


class KnownMembers:
    """The members that this node remembers, including offline members.

    The argument `saved` is the list that the agent's previous run has saved.
    """

    def __init__(self, holder: SecretRotation, ledger: Ledger, me: PeerId, saved: Any = None) -> None:
        self._rotation = holder
        self._ledger = ledger
        self._me = me
        self._versions, self._names = _decode(saved)
        self._network_ids = _decode_network_ids(saved)

    @property
    def memory(self) -> Mapping[str, Any]:
        """The remembered members, in the form that is saved on disk."""
        return _encode(self._versions, self._names.items(), self._network_ids)

    def update(self) -> Mapping[str, Any] | None:
        """Remember the machines found in the ledger. Return the offline members, to publish in the bucket `away`."""
        present = self._present()
        machines = {peer: _name(entry) for peer, entry in present.items() if not _is_bridge(entry)}
        self._names = dict(islice((self._remembered() | machines).items(), MAX_REMEMBERED))
        network_ids = self._network_ids | {peer: _network_id(entry) for peer, entry in present.items()}
        self._network_ids = {peer: network_ids[peer] for peer in self._names if network_ids.get(peer)}
        self._versions = self._rotation.eras
        lists = dict(self._lists())
        own = lists.pop(self._me, {})
        named = set(present).union(*lists.values()) - (own.keys() - present.keys())
        away = [(peer, name) for peer, name in self._names.items() if peer not in named]
        for count in range(min(len(away), MAX_LISTED), 0, -1):
            value = _encode(self._versions, away[:count], self._network_ids)
            if len(pack(value)) <= MAX_LIST_BYTES:
                return value
        return None

    def members(self, alive: Collection[PeerId]) -> list[KnownMember]:
        """Return all members of the network, of all its clusters, sorted by name."""
        history = self._rotation.lineage
        names = dict.fromkeys(history.recipients.difference(*(version.bridges for version in history.heads)), "")
        for _, listed in self._lists():
            names |= listed
        network_ids: dict[PeerId, str] = {}
        for entry in self._of_members(AWAY):
            network_ids |= _decode_network_ids(entry.content)
        network_ids |= self._network_ids
        found = {
            peer: KnownMember(peer, name, is_new=peer not in history.recipients, network_id=network_ids.get(peer, ""))
            for peer, name in (names | self._remembered()).items()
            if not self._is_gone(peer)
        }
        for peer, entry in self._present().items():
            found[peer] = self._read(entry, is_alive=peer in alive or peer == self._me)
        kept = (each for each in found.values() if each.is_alive or not each.is_bridge)
        return sorted(kept, key=lambda each: (each.name, each.peer))

    def _read(self, entry: Entry, *, is_alive: bool) -> KnownMember:
        has_secret = self._rotation.is_proven(entry)
        is_new = entry.author not in self._rotation.lineage.recipients
        has_former_key = any(self._rotation.is_proven(entry, key) for key in self._rotation.book.former)
        can_follow = has_secret or (not is_new and PROOF in entry.content and not has_former_key)
        return KnownMember(
            entry.author,
            _name(entry),
            _is_bridge(entry),
            is_alive,
            is_new,
            can_follow,
            has_secret,
            network_id=_network_id(entry),
        )

    def _remembered(self) -> dict[PeerId, str]:
        """Return the remembered machines, except those that a later secret rotation has excluded."""
        is_current = self._versions == self._rotation.eras
        recipients = self._rotation.lineage.recipients
        return {p: name for p, name in self._names.items() if (is_current or p in recipients) and not self._is_gone(p)}

    def _is_gone(self, peer: PeerId) -> bool:
        entry = self._ledger.held(PEERS, str(peer))
        order = self._rotation.book.get(ROLE, str(peer))
        is_removed = order is not None and order.body.get("leave") is True
        return is_removed or peer in self._rotation.book.revoked or (entry is not None and entry.is_deleted)

    def _present(self) -> dict[PeerId, Entry]:
        return {entry.author: entry for entry in self._of_members(PEERS)}

    def _lists(self) -> Iterator[tuple[PeerId, dict[PeerId, str]]]:
        for entry in self._of_members(AWAY):
            eras, names = _decode(entry.content)
            if eras == self._rotation.eras:
                yield entry.author, names

    def _of_members(self, bucket: str) -> Iterator[Entry]:
        for entry in self._ledger.standing():
            if entry.bucket == bucket and entry.key == str(entry.author) and isinstance(entry.content, dict):
                counts = self._rotation.counts(entry.author, self._ledger.held(PEERS, entry.key))
                if counts and not self._is_gone(entry.author):
                    yield entry


def _name(entry: Entry) -> str:
    return plain_name(str(entry.content.get("name", "")))


def _is_bridge(entry: Entry) -> bool:
    return bool(entry.content.get("kind") == "operator")


def _network_id(entry: Entry) -> str:
    return str(entry.content.get("network_id", ""))[:MAX_NETWORK_ID]


def _encode(
    eras: tuple[str, ...], names: Collection[tuple[PeerId, str]], network_ids: Mapping[PeerId, str]
) -> Mapping[str, Any]:
    return {
        "eras": list(eras),
        "machines": [[peer.public_key, name] for peer, name in names],
        "network_ids": [network_ids.get(peer, "") for peer, _ in names],
    }


def _decode_network_ids(value: Any) -> dict[PeerId, str]:
    try:
        rows = zip(value["machines"], value["network_ids"], strict=True)
        return {PeerId(key): str(text)[:MAX_NETWORK_ID] for (key, _), text in rows if text and isinstance(key, bytes)}
    except TypeError, ValueError, KeyError:
        return {}


def _decode(value: Any) -> tuple[tuple[str, ...], dict[PeerId, str]]:
    try:
        rows = ((key, name) for key, name in value["machines"] if isinstance(key, bytes))
        return tuple(value["eras"]), {PeerId(key): plain_name(str(name)) for key, name in rows}
    except TypeError, ValueError, KeyError:
        return (), {}
