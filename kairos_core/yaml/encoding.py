"""Decodes a file, detecting the encoding from its byte-order mark or its leading zero bytes."""

from __future__ import annotations

import codecs
import re
from typing import BinaryIO

from kairos_core.errors import ConfigError

MAX_TEXT = 1 << 20
"""Maximum characters per file; real ones have a few thousand. Catches a wrong path, such as a disk image."""

_MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # before UTF-16, whose mark is a prefix of this one
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)

_UNMARKED = (
    (re.compile(rb"\0\0\0[^\0]"), "utf-32-be"),
    (re.compile(rb"[^\0]\0\0\0"), "utf-32-le"),
    (re.compile(rb"\0[^\0]"), "utf-16-be"),
    (re.compile(rb"[^\0]\0"), "utf-16-le"),
)
"""YAML starts with an ASCII character, so the zero bytes around it identify the encoding (YAML 1.2.2, section 5.2)."""


_END_OF_FILE = "\x1a"
"""Ctrl-Z, the end-of-file marker of DOS."""


def decode_text(raw: bytes, *, is_lenient: bool = False) -> str:
    """Return the text of a file: UTF-8, or UTF-16 and UTF-32 as editors and PowerShell write them.

    An invalid byte raises ConfigError that continues "the file NAME …"; with `is_lenient` it becomes U+FFFD.
    """
    encoding, start = _encoding(raw)
    try:
        return raw[start:].decode(encoding, "replace" if is_lenient else "strict").removesuffix(_END_OF_FILE)
    except UnicodeDecodeError as error:
        position = start + error.start
        if encoding != "utf-8":
            raise ConfigError(
                f"begins as {encoding[:6].upper()} text, but byte {position + 1} is invalid. Save it as UTF-8."
            ) from None
        line = raw.count(b"\n", 0, position) + 1
        raise ConfigError(
            f"is not UTF-8 text: byte {position + 1} is invalid (line {line}, {raw[position]:#04x}; perhaps a Windows "
            "code page). Save it as UTF-8."
        ) from None


def read_line(stream: BinaryIO) -> str:
    """Return the next line of a redirected file, such as a key or a URL, or "" at its end. See `decode_text`."""
    raw = stream.readline(MAX_TEXT)
    encoding, _ = _encoding(raw)
    _, _, rest_of_newline = "\n".encode(encoding).partition(b"\n")
    return decode_text(raw + stream.read(len(rest_of_newline)), is_lenient=True)


def _encoding(raw: bytes) -> tuple[str, int]:
    """Return the encoding, and the length of the byte-order mark."""
    for mark, encoding in _MARKS:
        if raw.startswith(mark):
            return encoding, len(mark)
    return next((encoding for start, encoding in _UNMARKED if start.match(raw)), "utf-8"), 0
