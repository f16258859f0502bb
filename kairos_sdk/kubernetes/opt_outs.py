"""Reads the annotations with which users turn a feature off for one object. No I/O."""

from __future__ import annotations


def is_opt_out(value: str | None) -> bool:
    """Return True if an annotation's value is "false", "no" or "off", in any case."""
    return (value or "").strip().lower() in ("false", "no", "off")
