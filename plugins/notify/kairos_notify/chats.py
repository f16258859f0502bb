"""Recognizes the URLs of chat services, and adds what each of them needs to a JSON message. No I/O.

A chat is stored with the format json, which every version can read. Its message keeps all fields of that format, since
the services ignore unknown ones, and the user's own webhook may have a similar URL.

Sources: Slack, "Basic message formatting"; Discord, "Execute Webhook"; Telegram, HttpReader.cpp in tdlib, which
merges the query with the JSON; Gotify, model/message.go.
"""

from __future__ import annotations

import html
import re
from collections.abc import Collection
from enum import StrEnum
from urllib.parse import parse_qs, urlsplit

MAX_DISCORD = 2000
"""The length of a message in Discord. It is counted in bytes here, which is never less."""

_SUPPRESS_EMBEDS = 1 << 2
_MARKDOWN = re.compile(r"[\\*_~|`\[<]")
_MORE = "...\nSee: kairos notify list"


class Chat(StrEnum):
    """A service whose URL needs no --format."""

    SLACK = "slack"
    DISCORD = "discord"
    TELEGRAM = "telegram"
    GOTIFY = "gotify"


_PATHS = {
    Chat.SLACK: r"/services/T\w+/B\w+/\w+",
    Chat.DISCORD: r"/api(/v\d+)?/webhooks/\d+/[-\w]+",
    Chat.TELEGRAM: r"/bot\d+(:|%3[Aa])[-\w]+(/\w+)?",
    Chat.GOTIFY: r"/message",
}
"""The ends of the paths. Hosts are not compared, because each service has several, or runs behind a proxy."""


def chat_of(url: str) -> Chat | None:
    """Return the service of a valid URL, if it is a chat."""
    parts = urlsplit(url)
    chat = next((chat for chat, path in _PATHS.items() if re.search(f"{path}/*$", parts.path)), None)
    if chat is Chat.GOTIFY and "token" not in parse_qs(parts.query):  # an ntfy topic may have that name
        return None
    return chat


def without_parameters(query: str, names: Collection[str]) -> str:
    """Return a query without some parameters. The others keep their encoding."""
    return "&".join(each for each in query.split("&") if each.partition("=")[0].lower() not in names)


def url_for(chat: Chat, url: str) -> str:
    """Return the URL that gets a message."""
    parts = urlsplit(url)
    query = parts.query
    if chat is Chat.DISCORD:  # without `wait`, it also confirms a message that it then drops
        query = f"{without_parameters(query, ['wait'])}&wait=true".lstrip("&")
    if chat is Chat.TELEGRAM:  # copied from an example, these would replace the text or parse it as markup
        query = without_parameters(query, ["text", "parse_mode"])
    return parts._replace(query=query).geturl()


def fields_for(chat: Chat, title: str, body: str, *, is_alarm: bool) -> dict[str, object]:
    """Return the fields that make a service show a message as plain text, without fetching the links in it."""
    text = f"{title}\n{body}"
    match chat:
        case Chat.SLACK:
            escaped = html.escape(text, quote=False)
            return {"text": escaped, "mrkdwn": False, "unfurl_links": False, "unfurl_media": False}
        case Chat.DISCORD:
            content = _MARKDOWN.sub(r"\\\g<0>", text)
            if len(content.encode()) > MAX_DISCORD:
                content = content.encode()[: MAX_DISCORD - len(_MORE)].decode(errors="ignore") + _MORE
            return {"content": content, "allowed_mentions": {"parse": []}, "flags": _SUPPRESS_EMBEDS}
        case Chat.TELEGRAM:
            return {"link_preview_options": {"is_disabled": True}}
        case Chat.GOTIFY:  # its Android app makes a sound from priority 4, and pops up from 8
            return {"message": body, "priority": 8 if is_alarm else 4}
