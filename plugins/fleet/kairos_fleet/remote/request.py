"""A request for a machine's log or findings, and the bytes that the operator key signs for it. No I/O.

{"request": "remote"}    caller
{challenge}              machine: random, and valid only on this stream
{query, signature}       caller
{items, done}            machine; until it is done, the caller asks for the next page with {}
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass

from kairos_core import PeerId
from kairos_sdk.errors import OperationError

MAX_LINES = 10_000
"""Earlier lines of a log that one request can read."""

MAX_LINE = 4000
"""Characters of each line."""

MAX_FINDINGS = 500
"""Findings that are read from one machine."""

MAX_SETTINGS = 2000
"""Values that are read of one machine's own files."""

MAX_BUNDLE = 20_000_000
"""Bytes that are read of one machine's support bundle."""

REPAIRS = ("etcd-shrink", "etcd-disarm")
"""Requests that reveal no secret. Without an operator key, the commands of 0.9.0 do not sign them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """A request for a machine's log, findings, support bundle or own settings.

    `subject` is "agent" or "engine" for a log, "doctor" for the findings, "bundle", or "settings". Those in `REPAIRS`
    are the steps of `kairos cluster defragment`. "files" asks which of the `paths` have files that are not from Kairos,
    and "objects" what Kubernetes has deployed from them. "limits" asks for the settings that keep backups.
    """

    subject: str
    lines: int = 0
    follow: bool = False
    paths: Sequence[str] = ()

    @property
    def abilities(self) -> tuple[str, ...]:
        """The values of `p2p.fleet.refuse` that forbid this query. A support bundle contains logs."""
        return _ABILITIES[self.subject]

    def __str__(self) -> str:
        return _DESCRIPTIONS[self.subject] + " (following)" * self.follow

    def encode(self) -> str:
        """Return the text that is signed and sent."""
        fields = asdict(self)
        if not self.paths:
            del fields["paths"]  # 0.8.0 refuses a query with this field
        return json.dumps(fields)

    @classmethod
    def decode(cls, text: str) -> Query:
        """Parse a request for logs or findings from the text that `encode` returns. Raises OperationError."""
        with suppress(TypeError, ValueError):
            query = cls(**json.loads(text))
            has_valid_options = type(query.follow) is bool and all(isinstance(each, str) for each in query.paths)
            if query.subject in _ABILITIES and query.lines in range(MAX_LINES + 1) and has_valid_options:
                return query
        raise OperationError("the machine's version of Kairos does not know this request. Upgrade its agent")


_ABILITIES = {"agent": ("logs",), "engine": ("logs",), "doctor": ("doctor",), "bundle": ("doctor", "logs")}
_ABILITIES |= dict.fromkeys(("settings", "files", "objects", "limits"), ("settings",))
_ABILITIES |= dict.fromkeys(REPAIRS, ("restart",))  # etcd pauses, as in a restart
_DESCRIPTIONS = {
    "agent": "the agent's log",
    "engine": "the Kubernetes log",
    "doctor": "the findings of kairos doctor",
    "bundle": "a support bundle",
    "settings": "the settings in this machine's own files",
    "files": "which files p2p.files would replace",
    "objects": "which objects the manifests have",
    "limits": "the settings that keep backups",
    "etcd-shrink": "the size of etcd after defragmenting it",
    "etcd-disarm": "the size of etcd after ending its alarm",
}


def to_sign(target: PeerId, caller: PeerId, challenge: str, query: str) -> bytes:
    """Return the bytes that the operator key signs. They are valid for only one query, sender, target and stream."""
    return b"kairos fleet remote request 1\n" + json.dumps([str(target), str(caller), challenge, query]).encode()
