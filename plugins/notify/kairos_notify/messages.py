"""Assembles a message, and builds the HTTP requests for each format. No I/O.

Source for ntfy: its manual, "Publishing".
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from urllib.parse import urlsplit

from kairos_app.api.clusters import DEFAULT
from kairos_app.cli.suggested_commands import with_cluster
from kairos_notify.chats import Chat, chat_of, fields_for, url_for, without_parameters
from kairos_notify.decisions import Update
from kairos_notify.destinations import Destination, Format
from kairos_notify.problems import shortened
from kairos_notify.samples import Sample
from kairos_notify.wording import Background, Paragraph, format_clock, merged, paragraphs_of, texts_of, without_mentions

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

    @property
    def is_alarm(self) -> bool:
        """True if it should interrupt its reader."""
        return self.event in ("problem", "silent")


def first_message(destination: Destination, origin: Origin) -> Message:
    """Return the message that `kairos notify add` waits for."""
    text = f"This is a test from {origin.sender}. Lasting problems will arrive here ({destination.name})."
    return Message(event="test", title=f"{origin.cluster}: notifications work", text=text)


def silent_message(origin: Origin) -> Message:
    """Return the message that ntfy delivers unless a sender postpones it."""
    text = (
        f"No machine has reached this server since {format_clock(origin.time)}.\n"
        "To fix it: check their power and their Internet connection"
    )
    return Message(event="silent", title=f"{origin.cluster}: the cluster is silent", text=text)


def back_message(origin: Origin) -> Message:
    """Return the message that follows the one about silence."""
    text = (
        f"The cluster was silent until {format_clock(origin.time)}, when {origin.sender} reached this server again.\n"
        "If a problem remains, another message follows."
    )
    return Message(event="back", title=f"{origin.cluster}: the cluster is back", text=text)


def message_of(update: Update, sample: Sample, origin: Origin, background: Background | None = None) -> Message:
    """Word an update. Its text continues its title."""
    paragraphs = list(paragraphs_of(update, sample, background or Background(), origin.time))
    if origin.cluster != DEFAULT:  # its owner may have several
        paragraphs = [replace(each, remedy=with_cluster(each.remedy, origin.cluster)) for each in paragraphs]
    event = "problem" if update.opened else "resolved"
    if update.ongoing:
        event = "reminder"
    shown = merged(paragraphs)
    more = f" (and {len(shown) - 1} more)" if len(shown) > 1 else ""
    title = shortened(without_mentions(f"{origin.cluster}: {shown[0].headline}"), MAX_TITLE - len(more)) + more
    online = sum(each.is_online for each in sample.machines.values())
    reached = f"{online} of {len(sample.machines)} machines" if online > 1 else "no other machine"
    reach = f", which reaches {reached}" if online < len(sample.machines) else ""
    text = _fitted(list(map(without_mentions, texts_of(shown))), f"Sent by {origin.sender}{reach}.")
    return Message(event=event, title=title, text=text, problems=tuple(map(_row, paragraphs)))


def _row(paragraph: Paragraph) -> dict[str, str]:
    problem = paragraph.problem
    return {
        "code": problem.code,
        "subject": problem.subject,
        "machine": problem.machine,
        "state": paragraph.state,
        "text": without_mentions(paragraph.text),
        "remedy": without_mentions(paragraph.remedy),
    }


def _fitted(paragraphs: list[str], footer: str) -> str:
    """Join as many paragraphs as fit into MAX_BODY."""
    for count in range(len(paragraphs), 0, -1):
        rest = [f"And {len(paragraphs) - count} more: kairos notify list"] if count < len(paragraphs) else []
        text = "\n\n".join(filter(None, [*paragraphs[:count], *rest, footer]))
        if len(text.encode()) <= MAX_BODY:
            return text
    return footer


def request_for(destination: Destination, url: str, message: Message, origin: Origin) -> Request:
    """Return the request that delivers a message."""
    if destination.format is Format.HEARTBEAT:
        return Request(method="GET", url=url)
    if destination.format is Format.JSON:
        return _json_request(url, message, origin)
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "X-Title": _header(message.title),
        "X-Priority": "high" if message.is_alarm else "default",
        "X-Tags": "warning" if message.is_alarm or message.event == "reminder" else "white_check_mark",
    }
    if message.event == "test":  # only a server that can replace a scheduled message repeats this in its answer
        headers["X-Sequence-ID"] = f"kairos-test-{destination.test}"
    if message.event == "silent":
        headers["X-Sequence-ID"] = sequence_of(destination)
        headers["X-Delay"] = f"{destination.silence}s"  # not a time, because this machine's clock may be wrong
    return Request(url=url, headers=headers, body=message.text)


def _json_request(url: str, message: Message, origin: Origin) -> Request:
    document: dict[str, object] = {
        "version": 1,
        "event": message.event,
        "cluster": origin.cluster,
        "sender": origin.sender,
        "time": origin.time,
        "title": message.title,
        "text": f"{message.title}\n{message.text}",  # many receivers show nothing else
        "problems": list(message.problems),
    }
    if chat := chat_of(url):
        document |= fields_for(chat, message.title, message.text, is_alarm=message.is_alarm)
        url = url_for(chat, url)
    # Escapes would triple the size of a text outside ASCII, and Telegram limits the whole request.
    body = json.dumps(document, ensure_ascii=chat is not Chat.TELEGRAM)
    return Request(url=url, headers={"Content-Type": "application/json"}, body=body)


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
    query = without_parameters(parts.query, _FILTERS)
    headers = {"X-Poll": "1", "X-Scheduled": "1", "X-Since": "1s"}
    return Request(method="GET", url=parts._replace(path=f"{parts.path}/json", query=query).geturl(), headers=headers)


def account_request(url: str) -> Request:
    """Return the request that asks the server of an ntfy topic for the quota. It needs no account."""
    parts = urlsplit(url)
    return Request(method="GET", url=parts._replace(path=f"{parts.path.rpartition('/')[0]}/v1/account").geturl())


def probe_request(url: str) -> Request:
    """Return a request that only shows whether a server can be reached. It has no secret, so it triggers nothing."""
    parts = urlsplit(url)
    return Request(method="HEAD", url=f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}/")


def cancel_request(destination: Destination, url: str) -> Request:
    """Return the request that cancels the message about silence."""
    parts = urlsplit(url)
    return Request(method="DELETE", url=parts._replace(path=f"{parts.path}/{sequence_of(destination)}").geturl())
