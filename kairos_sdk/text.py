"""Formats sizes, ages and peers' text for messages, and decodes users' files."""

import re

_LOGIN = re.compile(r"(?!file:)\w+://+([^/]*|[^/\[:]*:(?!\d+/).*)@", re.DOTALL)
"""An at sign in the host, or after a colon that starts no port: a password may contain a slash."""


def clean(value: object, limit: int = 80) -> str:
    """Return a peer's text, shortened and without control characters; "" if the value is not text."""
    if not isinstance(value, str):
        return ""
    text = value[:limit]
    if text.isprintable():  # much faster than the loop
        return text
    return "".join(each if each.isprintable() else "?" for each in text)


def format_size(size: int) -> str:
    """Format a number of bytes, such as "2.5 MB"."""
    if size >= 1e9:
        return f"{size / 1e9:.1f} GB"
    if size >= 1e6:
        return f"{size / 1e6:.1f} MB"
    return f"{size / 1e3:.1f} kB"


def format_age(seconds: float) -> str:
    """Format the time since an event, such as "12 min ago"."""
    if seconds < 60:
        return "less than a minute ago"
    if seconds < 2 * 3600:
        return f"{seconds // 60:.0f} min ago"
    return f"{seconds // 3600:.0f} h ago" if seconds < 2 * 86400 else f"{seconds // 86400:.0f} days ago"


def without_ages(text: str) -> str:
    """Remove the results of `format_age`, so that a text does not change as time passes."""
    return re.sub(r"(less than a minute|\d+ (min|h|days)) ago", "", text)


def has_login(url: str) -> bool:
    """Return True if a URL has a user or a password. Refuse such a URL if a message or a log could name it."""
    return bool(_LOGIN.match(url))
