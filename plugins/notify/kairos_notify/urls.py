"""Checks the URL of a destination. A URL is a password, so no error repeats any part of it. No I/O."""

from __future__ import annotations

import re
from ipaddress import ip_address
from urllib.parse import parse_qs, urlsplit

from kairos_core import ConfigError
from kairos_notify.chats import Chat, chat_of
from kairos_notify.destinations import Format

MAX_URL = 2000
"""Characters of a URL. The sealed URL must fit into a signed value."""

_TOPIC = re.compile(r".*/[-_A-Za-z0-9]{1,64}")
"""The path of an ntfy topic. Source: ntfy, server/server.go."""


def checked_url(text: str, format: Format) -> str:
    """Return a URL in the form in which it is stored. Raises ConfigError."""
    url = text.strip()
    if len(url) > MAX_URL:
        raise ConfigError(f"the URL has {len(url)} characters, and at most {MAX_URL} are allowed.")
    if not re.fullmatch(r'[!"$-~]*', url):
        raise ConfigError(
            "the URL has a space, a # or a character outside ASCII. Percent-encode it (a space is %20, a # is %23), "
            "and write a host name in its xn-- form."
        )
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ConfigError(
            "the URL is not valid (example: https://ntfy.example/TOPIC). In a password, write / as %2F and ? as %3F."
        )
    if format is not Format.NTFY:
        return url
    path = parts.path.rstrip("/")
    if not _TOPIC.fullmatch(path):
        raise ConfigError(
            "the URL does not end with an ntfy topic, which has up to 64 letters, digits, - and _ (example: "
            "https://ntfy.example/TOPIC). A URL of Gotify ends with /message?token=TOKEN. For another service, add "
            "--format json or --format heartbeat."
        )
    return parts._replace(path=path).geturl()


def recognized_url(text: str) -> tuple[str, Chat | None]:
    """Check a URL that was given without a format. Return it with its chat, or None for ntfy. Raises ConfigError."""
    url = checked_url(text, Format.JSON)
    chat = chat_of(url)
    if chat is None:
        return checked_url(url, Format.NTFY), None
    parts = urlsplit(url)
    path = parts.path.rstrip("/")
    # Telegram confirms a request for another method too, such as getUpdates.
    if chat is Chat.TELEGRAM and not (path.lower().endswith("/sendmessage") and "chat_id" in parse_qs(parts.query)):
        raise ConfigError("a URL of Telegram must end with /sendMessage?chat_id=CHAT. Put the URL in quotes.")
    return parts._replace(path=path).geturl(), chat


def url_warnings(url: str) -> list[str]:
    """Return the reasons why a valid URL may be a poor choice."""
    parts = urlsplit(url)
    host = (parts.hostname or "").rstrip(".")
    try:
        address = ip_address(host)
    except ValueError:
        address = None
    if host.endswith((".kairos", ".svc", ".cluster.local")):
        return ["this destination runs in the cluster, so it fails with the cluster. Add another one outside it."]
    if host == "localhost" or (address and address.is_loopback):
        return ["each sender takes this address for itself. Use an address that all machines can reach."]
    if parts.scheme == "http" and (address is None or address.is_global):
        return ["with http, others on the way can read the URL and the messages. Use https if the server has it."]
    return []
