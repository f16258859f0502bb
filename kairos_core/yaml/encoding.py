"""Decodes the text files that people write."""

from __future__ import annotations

import json
from typing import BinaryIO

from kairos_core.errors import ConfigError

MAX_TEXT = 1 << 20
"""Maximum characters per file; real ones have a few thousand. Catches a wrong path, such as a disk image."""

_END_OF_FILE = "\x1a"
"""Ctrl-Z, which the `copy` command of Windows appends when it joins files."""


def decode_text(raw: bytes, name: str = "the file") -> str:
    """Return the text of a file in UTF-8, UTF-16 or UTF-32, without its byte-order mark.

    Raises ConfigError, which begins with `name` and quotes nothing of the file.
    """
    try:
        return raw.decode(json.detect_encoding(raw)).removesuffix(_END_OF_FILE)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ConfigError(f"{name} is not UTF-8 text: line {line} has an invalid byte. Save it as UTF-8.") from None


def read_lines(stream: BinaryIO, name: str) -> list[str]:
    """Return the lines of a redirected file, such as keys or a URL, without their ends. Raises ConfigError."""
    return decode_text(stream.read(MAX_TEXT), name).splitlines()
