"""The environment variable that disables port mapping on a machine."""

from __future__ import annotations

from collections.abc import Mapping

VARIABLE = "KAIROS_PORTMAP"
"""An environment variable of the agent. Any value except `on` disables port mapping, so a misspelled `off` does too."""


def is_allowed(environment: Mapping[str, str]) -> bool:
    """Return True if port mapping is enabled. Check this before sending anything to the router."""
    return environment.get(VARIABLE, "").strip().lower() in ("", "on")
