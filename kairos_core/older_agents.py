"""Reads from the sentences of Kairos 0.3.0 and earlier what later versions send as fields. No I/O.

This is the only module of the distribution that may depend on the wording of our messages. Plugins that were written
for those versions give their findings no fields either.
"""

from __future__ import annotations

import re

_NEEDED = re.compile(r"\d+ of (\d{1,3}) nodes are here", re.ASCII)
_COMMAND = re.compile(r"(?:^|(?<=: ))(?:kairos|kubectl|timedatectl|journalctl|systemctl|ip) [\w ./=-]+\Z", re.ASCII)


def nodes_needed(message: str) -> int:
    """Return the number of nodes that a node's status message says it waits for, or 0."""
    found = _NEEDED.match(message)
    return int(found[1]) if found else 0


def commands_in(remedy: str) -> tuple[str, ...]:
    """Return the command at the end of a remedy, if there is one."""
    found = _COMMAND.search(remedy)
    return (found[0],) if found else ()


def split_warning(warning: str) -> tuple[str, str]:
    """Return the message and the remedy in an entry of the status' `warnings`."""
    message, _, remedy = warning.partition(". To fix it: ")
    return message, remedy


def repeats(summary: str, message: str) -> bool:
    """Return True if the message of the health summary repeats that of a finding without a code."""
    return summary.startswith(message)
