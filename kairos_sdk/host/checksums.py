"""Reads files of SHA-256 checksums, such as SHA256SUMS. No I/O.

Source: the forms that `sha256sum --check` accepts (GNU coreutils manual, "cksum output modes").
"""

from __future__ import annotations

import re

from kairos_core.errors import ConfigError, EngineError
from kairos_core.yaml.encoding import decode_text

_DIGEST = r"(?P<digest>[0-9a-fA-F]{64})"
_UNTAGGED = re.compile(rf"\\?{_DIGEST}(?:\s+\*?(?P<path>\S.*))?")
_TAGGED = re.compile(rf"\\?SHA(?:2-)?256 ?\((?P<path>.+)\) ?= ?{_DIGEST}")


def parse_checksums(content: bytes | str) -> dict[str, str]:
    """Return the digest of each listed file, in lower case, by its name without directories. Skips other lines.

    A digest without a name has the key "". Of several lines for one name, the last with the fewest directories wins.
    Raises EngineError if the content is not text.
    """
    entries = sorted(_entries(content), key=lambda entry: -len(entry[0]))
    return {parts[-1]: digest for parts, digest in entries}


def parse_checksum_paths(content: bytes | str) -> dict[str, str]:
    """Return the digest of each listed file, by its relative path with slashes. Skips paths that lead upwards."""
    return {"/".join(parts): digest for parts, digest in _entries(content) if parts[0] and ".." not in parts}


def _entries(content: bytes | str) -> list[tuple[list[str], str]]:
    try:
        text = content if isinstance(content, str) else decode_text(content, "the checksum file")
    except ConfigError as error:
        raise EngineError(str(error)) from None
    entries = []
    for line in text.replace("\ufeff", "").splitlines():
        if found := _UNTAGGED.fullmatch(line.strip()) or _TAGGED.fullmatch(line.strip()):
            parts = [part for part in re.split(r"[/\\]", found["path"] or "") if part not in ("", ".", "-")]
            entries.append((parts or [""], found["digest"].lower()))
    return entries
