"""Reads only the status code of an HTTP/1 response. Source: RFC 9112, section 4."""

from __future__ import annotations

import re

_STATUS_LINE = re.compile(rb"HTTP/1\.[01] ([1-9][0-9][0-9])\b")


def status_code(response: bytes) -> int | None:
    """Return the status code, given at least the first 12 bytes of a response. Return None if they are not HTTP."""
    found = _STATUS_LINE.match(response)
    return int(found[1]) if found else None
