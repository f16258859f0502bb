"""The webhook's messages, and the parts of a life's history that belong to no machine."""

from __future__ import annotations

import json
from dataclasses import dataclass, field

from kairos_testing.lifecycle.observation import Row
from kairos_testing.lifecycle.spans import Span
from kairos_testing.webhook import Webhook


@dataclass(frozen=True, slots=True)
class Choice:
    """The machines that were on when the operator added the destination."""

    time: float
    names: frozenset[str]


@dataclass(slots=True, kw_only=True)
class Notifications:
    """The recording server, and the parts of a `History` that belong to no machine."""

    server: Webhook | None = None
    choices: list[Choice] = field(default_factory=list)
    restarts: list[Span] = field(default_factory=list)
    troubles: list[Span] = field(default_factory=list)
    resets: list[float] = field(default_factory=list)
    foreign_since: dict[str, float] = field(default_factory=dict)  # senders that now report on another cluster
    noted: int = 0  # the messages that the transcript has

    def url_of(self, name: str) -> str:
        assert self.server is not None
        return f"{self.server.url}/{name}"

    def received(self, name: str) -> list[Row]:
        """Return the messages for a destination. Their `time` is the server's."""
        requests = self.server.requests() if self.server else []
        return [{**json.loads(each.body), "time": each.time} for each in requests if each.target == f"/{name}"]
