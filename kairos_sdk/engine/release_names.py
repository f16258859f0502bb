"""Reads a Kubernetes version as people write it. Every command and setting accepts these forms."""

from __future__ import annotations

import re


def release_name(version: str, first_build: str = "") -> str | None:
    """Return a release's full name, such as v1.34.3+k3s1, or None if `version` is not a release of this engine.

    `first_build` is the engine's suffix for the first build of a version: `k3s1` or `k0s.0`. The `v` and the suffix are
    optional, and the `+` may be written as in an image tag (`-`) or in a URL (`%2B`).
    """
    suffix = rf"(?:(?:[+-]|%2b)({re.escape(first_build[:-1])}[0-9]+))?" if first_build else "()"
    found = re.fullmatch(rf"v?([0-9]+\.[0-9]+\.[0-9]+){suffix}", version.strip().lower())
    if found is None:
        return None
    return f"v{found[1]}+{found[2] or first_build}" if first_build else f"v{found[1]}"


def channel_name(wish: str) -> str | None:
    """Return the name of a channel, such as stable, or v1.34 for 1.34. Return None for a version or any other text."""
    wish = wish.strip()
    if minor := re.fullmatch(r"[vV]?([0-9]+\.[0-9]+)", wish):
        return f"v{minor[1]}"
    is_version = re.match(r"[vV]?[0-9]+\.[0-9]+\.", wish)
    return wish if re.fullmatch(r"[0-9A-Za-z][0-9A-Za-z._-]*", wish) and not is_version else None
