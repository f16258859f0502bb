"""Sets how often randomised tests repeat: a few times in normal test runs, and many times in thorough runs."""

from __future__ import annotations

import os

VARIABLE = "KAIROS_TESTS"
"""The environment variable that is `all` in thorough runs."""


def is_thorough() -> bool:
    """Return True in a thorough run (`./run test all`)."""
    return os.environ.get(VARIABLE) == "all"


def repeats(few: int, many: int) -> int:
    """Return the number of repeats: `many` in a thorough run, else `few`."""
    return many if is_thorough() else few
