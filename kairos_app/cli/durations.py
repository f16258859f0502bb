"""Reads the durations that options such as `--timeout` take."""

from __future__ import annotations

import re
from contextlib import suppress

_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_PART = r"([0-9]{1,9}(?:\.[0-9]{1,9})?)([smhd])"


def parse_duration(text: str) -> float:
    """Return the seconds in a duration such as `90s`, `5m`, `1h30m`, `30d` or `30`. Raises ValueError."""
    with suppress(ValueError):
        if (seconds := float(text)) >= 0:  # including `inf`
            return seconds
    if not re.fullmatch(f"(?:{_PART}){{1,4}}", text):
        raise ValueError(f"{text!r} is not a valid duration (examples: 30s, 5m, 1h30m, 7d)")
    return sum(float(number) * _SECONDS[unit] for number, unit in re.findall(_PART, text))
