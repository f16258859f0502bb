"""Words a message, and builds the HTTP requests for each format. No I/O.

Source for ntfy: its manual, "Publishing".
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from kairos_notify.decisions import Update
from kairos_notify.destinations import Destination, Format
from kairos_notify.problems import CUT_OFF, OFFLINE, Problem, shortened
from kairos_notify.samples import Sample

MAX_BODY = 3000
"""Bytes of a message's text. ntfy turns 4,096 bytes into an attachment, and Firebase limits the whole message."""

MAX_TITLE = 200
"""Bytes of a title."""

_FILTERS = ("priority", "prio", "p", "tags", "tag", "ta", "title", "t", "message", "m")
"""Parameters that set a part of a message in ntfy, but hide other messages when a topic is read."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """An HTTP request. All of it is secret."""

    method: str = "POST"
    url: str = field(repr=False)
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    body: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """The cluster and the machine that a message comes from, at a Unix time."""

    cluster: str
    sender: str
    time: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """A message in no particular format. `event` is test, problem, resolved, reminder, silent or back."""

    event: str
    title: str
    text: str
    problems: tuple[Mapping[str, str], ...] = ()


def first_message(destination: Destination, origin: Origin) -> Message:
    """Return the message that `kairos notify add` waits for."""
    text = f"This is a test from {origin.sender}. Lasting problems will arrive here ({destination.name})."
    return Message(event="test", title=f"{origin.cluster}: notifications work", text=text)


def silent_message(origin: Origin) -> Message:
    """Return the message that ntfy delivers unless a sender postpones it."""
    text = "No machine has reached this server for a while.\nTo fix it: check their power and their Internet connection"
    return Message(event="silent", title=f"{origin.cluster}: the cluster is silent", text=text)


def back_message(origin: Origin) -> Message:
    """Return the message that follows the one about silence."""
    text = f"{origin.sender} reaches this server again. If a problem remains, another message follows."
    return Message(event="back", title=f"{origin.cluster}: the cluster is back", text=text)


def message_of(update: Update, sample: Sample, origin: Origin) -> Message:
    """Word an update."""
    rows = [_row(each.problem, "open", each.problem.message) for each in update.opened]
    rows += [_row(each.problem, "ongoing", each.problem.message) for each in update.ongoing]
    for each in update.resolved:
        note = " (the first message about this could not be delivered)" if each.problem.key in update.missed else ""
        rows.append(_row(each.problem, "resolved", _ending(each.problem, sample) + note))
    event = "problem" if update.opened else "resolved"
    if update.ongoing:
        event = "reminder"
    more = f" (and {len(rows) - 1} more)" if len(rows) > 1 else ""
    title = shortened(f"{origin.cluster}: {_line(rows[0])}", MAX_TITLE - len(more)) + more
    online = sum(each.is_online for each in sample.machines.values())
    footer = f"Sent by {origin.sender}, which reaches {online} of {len(sample.machines)} machines."
    return Message(event=event, title=title, text=_fitted(list(_paragraphs(rows)), footer), problems=tuple(rows))


def _row(problem: Problem, state: str, text: str) -> dict[str, str]:
    return {
        "code": problem.code,
        "subject": problem.subject,
        "machine": problem.machine,
        "state": state,
        "text": text,
        "remedy": "" if state == "resolved" else problem.remedy,
    }


def _ending(problem: Problem, sample: Sample) -> str:
    if problem.machine and problem.peer not in sample.machines:
        return f"{problem.machine} was removed from the cluster"
    if problem.machine and problem.code == OFFLINE:
        return f"{problem.machine} answers again"
    if problem.code == CUT_OFF:
        return f"{problem.machine} reaches other machines again"
    return f"Resolved: {problem.message}"


def _line(row: Mapping[str, str]) -> str:
    return f"Still open: {row['text']}" if row["state"] == "ongoing" else row["text"]


def _paragraphs(rows: list[dict[str, str]]) -> Iterator[str]:
    """Yield each problem with its fix. Neighbours with the same fix have it only once."""
    for at, row in enumerate(rows):
        following = rows[at + 1]["remedy"] if at + 1 < len(rows) else ""
        fix = f"\nTo fix it: {row['remedy']}" if row["remedy"] not in ("", following) else ""
        yield _line(row) + fix


def _fitted(paragraphs: list[str], footer: str) -> str:
    """Join as many paragraphs as fit into MAX_BODY."""
    for count in range(len(paragraphs), 0, -1):
        rest = [f"And {len(paragraphs) - count} more: kairos notify list"] if count < len(paragraphs) else []
        text = "\n\n".join([*paragraphs[:count], *rest, footer])
        if len(text.encode()) <= MAX_BODY:
            return text
    return footer


def request_for(destination: Destination, url: str, message: Message, origin: Origin) -> Request:
    """Return the request that delivers a message."""
    if destination.format is Format.HEARTBEAT:
        return Request(method="GET", url=url)
    if destination.format is Format.JSON:
        document = {
            "version": 1,
            "event": message.event,
            "cluster": origin.cluster,
            "sender": origin.sender,
            "time": origin.time,
            "title": message.title,
            "text": message.text,
            "problems": list(message.problems),
        }
        return Request(url=url, headers={"Content-Type": "application/json"}, body=json.dumps(document))
    is_bad = message.event in ("problem", "silent")
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "X-Title": _header(message.title),
        "X-Priority": "high" if is_bad else "default",
        "X-Tags": "warning" if is_bad or message.event == "reminder" else "white_check_mark",
    }
    if message.event == "test":  # only a server that can replace a scheduled message repeats this in its answer
        headers["X-Sequence-ID"] = f"kairos-test-{destination.test}"
    if message.event == "silent":
        headers["X-Sequence-ID"] = sequence_of(destination)
        headers["X-Delay"] = f"{destination.silence}s"  # not a time, because this machine's clock may be wrong
    return Request(url=url, headers=headers, body=message.text)


def _header(text: str) -> str:
    """Return a text as the value of a header (RFC 2047). ntfy would decode a peer's `=?` into any character."""
    if text.isascii() and "=?" not in text:
        return text
    return f"=?UTF-8?B?{b64encode(text.encode()).decode()}?="


def sequence_of(destination: Destination) -> str:
    """Return the sequence ID of the message about silence. Clusters that share a topic have different ones."""
    return f"kairos-{destination.id}"


def scheduled_request(url: str) -> Request:
    """Return the request that lists the scheduled messages of an ntfy topic."""
    parts = urlsplit(url)
    query = "&".join(each for each in parts.query.split("&") if each.partition("=")[0].lower() not in _FILTERS)
    headers = {"X-Poll": "1", "X-Scheduled": "1", "X-Since": "1s"}
    return Request(method="GET", url=parts._replace(path=f"{parts.path}/json", query=query).geturl(), headers=headers)


def cancel_request(destination: Destination, url: str) -> Request:
    """Return the request that cancels the message about silence."""
    parts = urlsplit(url)
    return Request(method="DELETE", url=parts._replace(path=f"{parts.path}/{sequence_of(destination)}").geturl())
