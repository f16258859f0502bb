"""Replaces the short peer ids in logs and messages with machine names. No I/O.

Most code knows only a peer's id, and writes `peer.short`. The agent inserts the names just before it shows the text.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection

from kairos_core.cluster.machine_names import is_safe_name
from kairos_core.ledger.buckets import PEERS
from kairos_core.ledger.entry import Entry
from kairos_core.model import PeerId

_SHORT_ID = re.compile(r"(?<!\S)[1-9A-HJ-NP-Za-km-z]{8}(?=[,.:;]?(?:\s|$))")
"""A separate word of eight base58 digits. An id in parentheses, a path or a host name is deliberate, and stays."""

MAX_NAME = 63
"""A longer machine name is not inserted, because it would make every log line longer."""


class PeerNames:
    """The names that the members have published. Register the method `note` with `Ledger.follow`."""

    def __init__(self) -> None:
        self._names: dict[str, str] = {}  # by short peer id; empty if the name is unsafe
        self._counts = Counter[str]()
        self.away: Collection[str] = ()
        """The names of the machines whose entries have expired. Their namesakes keep their ids too."""

    def note(self, entry: Entry, *, stands: bool) -> None:
        """Record that a ledger entry was added or removed."""
        if entry.bucket != PEERS or entry.key != str(entry.author):
            return
        if (old := self._names.pop(entry.author.short, None)) is not None:
            self._counts[old] -= 1
            if not self._counts[old]:
                del self._counts[old]
        if stands and isinstance(content := entry.decoded(), dict):
            name = content["name"] if is_safe_name(content.get("name")) and len(content["name"]) <= MAX_NAME else ""
            self._names[entry.author.short] = name
            self._counts[name] += 1

    def __contains__(self, peer: PeerId) -> bool:
        return peer.short in self._names

    def describe(self, peer: PeerId) -> str:
        """Return a peer's short id for `insert`, or `name (id)` if several machines have its name."""
        name = self._names.get(peer.short)
        return f"{name} ({peer.short})" if name and not self._is_unique(name) else peer.short

    def insert(self, text: str) -> str:
        """Replace each short peer id in `text` with its machine's name, unless the name is unknown or a duplicate."""
        return _SHORT_ID.sub(self._name, text)

    def _name(self, short_id: re.Match[str]) -> str:
        name = self._names.get(short_id[0])
        return name if name and self._is_unique(name) else short_id[0]

    def _is_unique(self, name: str) -> bool:
        return self._counts[name] == 1 and name not in self.away
