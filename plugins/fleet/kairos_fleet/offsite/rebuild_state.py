"""The signed value in which a rebuild records its choices, so that any later command can continue it. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class RebuildState:
    """The rebuild of the cluster `uid` from the backup with the ID `backup`."""

    backup: str
    uid: str
    generation: int
    """The cluster's generation before the restore."""
    started: int
    masters: int
    is_drill: bool
    time: int | None = None
    """The time of the backup, unless it was the newest of its copy."""
    supersedes: Sequence[str] = ()
    """The newest backup in each earlier copy of this cluster. A copy that gets a later one is still in use."""
    former_copy: Mapping[str, Any] = field(default_factory=dict)
    """The place and the options of the old cluster's outside copy, without its secrets."""
    left_out: Sequence[str] = ()
    """The names of the applied settings that a drill has not restored."""
    pending_command: str = ""
    """The command that continues the rebuild, until one has come to its end. The status names it."""
    is_complete: bool = False

    @classmethod
    def from_json(cls, value: Mapping[str, Any] | None) -> RebuildState | None:
        """Parse the signed value, if there is one."""
        if value is None:
            return None
        return cls(**{each.name: value[each.name] for each in fields(cls) if each.name in value})
