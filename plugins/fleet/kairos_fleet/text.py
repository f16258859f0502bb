"""Formats names, sizes and durations for messages."""

from __future__ import annotations

from kairos_core import safe_name
from kairos_sdk.text import clean, format_size

__all__ = ["clean", "format_age", "format_size", "safe_name"]


def format_age(seconds: float) -> str:
    """Format the time since an event, such as "12 min ago"."""
    if seconds < 60:
        return "less than a minute ago"
    if seconds < 2 * 3600:
        return f"{seconds // 60:.0f} min ago"
    return f"{seconds // 3600:.0f} h ago" if seconds < 2 * 86400 else f"{seconds // 86400:.0f} days ago"
