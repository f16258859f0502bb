"""Typographic characters that document editors and web pages put in place of plain ones."""

from __future__ import annotations

import re

SPACES = "\u00a0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a\u202f\u205f\u3000"
"""Unicode spaces that YAML does not treat as white space, the no-break space first."""

ZERO_WIDTH = "\u00ad\u200b\u200c\u200d\u200e\u200f\u2060\ufeff"
"""Invisible characters: soft hyphen, zero-width spaces and joiners, direction marks, a byte-order mark."""

OPENING = "“”„‟‘’‚‛«»"
CLOSING = OPENING  # the closing quote differs between languages
DASHES = "‐‑‒–—―−"

HYPHENS = dict.fromkeys(map(ord, DASHES), "-")

PLAIN_SPACES = {**dict.fromkeys(map(ord, SPACES), " "), **dict.fromkeys(map(ord, ZERO_WIDTH))}
"""For `str.translate`: replaces unusual spaces with plain ones, and removes invisible characters."""

_QUOTED = re.compile(rf"[{OPENING}\"'][^{OPENING}]*[{CLOSING}\"']")
_DASHES_OF_FLAG = re.compile(rf"(?<!\S)-*[{DASHES}][-{DASHES}]*(?=([A-Za-z])([\w-]?))")


def is_quoted_typographically(text: str) -> bool:
    """Return True if a text is enclosed in quotes, of which at least one is typographic."""
    found = len(text) > 1 and _QUOTED.fullmatch(text) is not None
    return found and not (text[0] == text[-1] and text[0] in "\"'")


def plain_flags(text: str) -> str:
    """Replace typographic dashes before flags with hyphens: `––disable=traefik` becomes `--disable=traefik`.

    Editors turn two hyphens into one long dash, so a dash becomes `--`, except before a single letter.
    """
    return _DASHES_OF_FLAG.sub(lambda found: "--" if found[2] else "-", text)
