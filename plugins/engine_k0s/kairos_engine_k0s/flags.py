"""The k0s flags that need special handling when merged: switches, repeatable flags and short names. No I/O.

Source: docs.k0sproject.io, pages cli/k0s_controller and cli/k0s_worker, and pkg/config/cli.go of k0sproject/k0s. A flag
that is not listed here takes one value; k0s itself rejects unknown flags.
"""

from __future__ import annotations

from types import MappingProxyType


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


SWITCHES = _words(
    """
    debug enable-cloud-provider enable-dynamic-config enable-k0s-cloud-provider enable-metrics-scraper enable-worker
    help ignore-pre-flight-checks init-only no-taints single verbose
    """
)
"""Flags without a value (`--debug`, or `--debug=false`)."""

ADDING = _words("disable-components feature-gates labels taints")
"""Repeatable flags, whose values are combined."""

SHORT = MappingProxyType({"c": "config", "d": "debug", "h": "help", "l": "logging", "v": "verbose"})

TOKEN_VARIABLES = ("K0S_JOIN_TOKEN", "K0S_TOKEN")
"""Variables in which a user may set a join token. Kairos moves it to a file: k0s reads K0S_TOKEN only since 1.35."""
