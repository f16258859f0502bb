"""Adds an author and a time to signed orders, and describes new orders for the agent's log. No I/O.

The command puts `author: [user@host, unix seconds]` into the order's body. Anyone with the operator key can write any
name and time, so both are a claim, and hostile text.

An empty body withdraws an order, and a guest's approval has only the guest's fields. The author of both travels in a
second order of the kind AUTHOR, with the same serial, which expires.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import UTC, datetime

from kairos_core.model import PeerId
from kairos_core.trust.signed_orders import AUTHOR, ROLE, SEAL, Order, OrderBook

WITHDRAWAL_TIME = 7 * 86400
"""Seconds for which a separate author is kept. A machine that is offline for longer logs the order alone."""

MAX_NAME = 64
"""Characters of an author's name. Any more would reduce the room for a rollout's machines."""

MAX_SUBJECT = 200
"""Characters of a subject in the log."""

_GUEST = "guest"
_YEAR_10000 = 253_402_300_800


@dataclass(frozen=True, slots=True)
class Author:
    """The user and the computer that an order names, and that computer's time in Unix seconds."""

    name: str
    time: int

    @property
    def date(self) -> str:
        """The time in the format of RFC 3339."""
        return f"{datetime.fromtimestamp(self.time, UTC):%Y-%m-%dT%H:%M:%SZ}"

    def encode(self) -> dict[str, list[str | int]]:
        """Return the field to add to an order's body."""
        return {AUTHOR: [self.name[:MAX_NAME], self.time]}


def can_name_author(order: Order) -> bool:
    """Return True if the order's body can hold an author. Otherwise use `separate_author`."""
    return bool(order.body) and order.kind != _GUEST


def with_author(order: Order, author: Author) -> Order:
    """Return an unsigned order that names its author, if it can."""
    return replace(order, body={**order.body, **author.encode()}, raw=b"") if can_name_author(order) else order


def separate_author(order: Order, author: Author) -> Order:
    """Return the unsigned order that names the author of another one."""
    body = {**author.encode(), "until": author.time + WITHDRAWAL_TIME, **({"given": True} if order.body else {})}
    return Order(AUTHOR, f"{order.kind}/{order.subject}", order.serial, body)


def author_of(order: Order, book: OrderBook) -> Author | None:
    """Return the author that an order claims, or None if it names none."""
    body = order.body
    named = book.get(AUTHOR, f"{order.kind}/{order.subject}")
    if not can_name_author(order) and named and named.serial == order.serial:
        body = named.body
    match body.get(AUTHOR):
        case [str(name), int(time)] if 0 <= time < _YEAR_10000:
            return Author(name[:MAX_NAME], time)
    return None


def log_line(order: Order, book: OrderBook) -> str | None:
    """Describe a new order without its values, which may be private. Return None if another order's line covers it."""
    author = author_of(order, book)
    if order.kind == SEAL or (author and not can_name_author(order)):
        return None
    kind, subject = order.subject.partition("/")[::2] if order.kind == AUTHOR else (order.kind, order.subject)
    origin = f"by {author.name!r} at {author.date}" if author else "author unknown"
    return f"new order: {_plain(kind)} {_subject(subject)}{_effect(order)}, {origin}"


def _subject(text: str) -> str:
    try:
        return PeerId.parse(text).short  # the log replaces it with the machine's name
    except ValueError:
        return _plain(text)


def _effect(order: Order) -> str:
    if not order.body or (order.kind == AUTHOR and "given" not in order.body):
        return " (withdrawn)"
    if order.kind == ROLE:
        return " (removal)" if order.body.get("leave") else f" ({_plain(str(order.body.get('role') or 'auto'))})"
    return ""


def _plain(text: str) -> str:
    """Return bounded text. Quote it if it could pass for another part of the line."""
    text = text[:MAX_SUBJECT]
    return text if text.isprintable() and " " not in text else repr(text)
