"""Lets a command follow a transfer that runs in an agent, usually on another machine."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Any

from kairos_core import KairosError
from kairos_sdk.text import clean
from kairos_sdk.transfers.meter import REFRESH, TransferMeter

__all__ = ["TransferState"]


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferState:
    """The bytes that have arrived, of `total`, and whether the transfer waits for the connection.

    Without a total, no transfer is known. `message` says what else the work waits for, such as memory.
    """

    done: int = 0
    total: int = 0
    is_waiting: bool = False
    message: str = ""

    def to_json(self) -> dict[str, Any]:
        """Return the fields of a message."""
        fields = asdict(self)
        if not self.message:
            del fields["message"]
        return fields

    @staticmethod
    def from_json(message: Mapping[str, Any]) -> TransferState:
        """Read a peer's message. An invalid field gets its default."""
        total = _size(message.get("total"))
        done = min(_size(message.get("done")), total)
        is_waiting = message.get("is_waiting") is True
        return TransferState(done=done, total=total, is_waiting=is_waiting, message=clean(message.get("message"), 200))

    def describe(self, meter: TransferMeter) -> str:
        """Give this reading to a meter, and return its text."""
        return meter.describe(self.done, self.total, is_waiting=self.is_waiting)


class TransferWatch:
    """Calls `read` for a `TransferState` as JSON, but so rarely that a short transfer causes no request."""

    def __init__(self, read: Callable[[], Mapping[str, Any]]) -> None:
        self.state = TransferState()
        self._read = read
        self._meter = TransferMeter()
        self._read_at = time.monotonic()
        self._text = ""

    def describe(self) -> str:
        """Return the text of `TransferMeter`, or "" while no transfer is known."""
        if time.monotonic() - self._read_at >= REFRESH:
            with suppress(KairosError):  # the line is busy
                self._update(TransferState.from_json(self._read()))
            self._read_at = time.monotonic()
        return self._text

    def _update(self, state: TransferState) -> None:
        if state.is_waiting and not state.total:  # the machine that knows the amounts is offline
            state = replace(self.state, is_waiting=True, message="")
        self.state = state
        self._text = state.describe(self._meter) if state.total else ""


def _size(value: object) -> int:
    return value if type(value) is int and 0 <= value < 1 << 53 else 0
