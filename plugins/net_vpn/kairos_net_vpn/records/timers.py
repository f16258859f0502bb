"""Defines NEVER, the deadline value of a timer that is not running. Times are monotonic seconds."""

from __future__ import annotations

NEVER = float("inf")
