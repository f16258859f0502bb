"""Rejects an upgrade or a settings change that breaks a plugin, although the agent could run without it."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from kairos_app.install.trial import Trial, TrialStep
from kairos_core.errors import PluginError
from kairos_core.host.files import write_whole


def accept_failures(state: Path, failures: Mapping[str, str]) -> None:
    """Record which plugins and providers have failed at this start. `failures` has the message for each.

    Raises PluginError for a new failure while a change is being tested. An old one must not block all changes.
    """
    file = state / "failed-plugins"
    known: set[str] = set()
    with suppress(OSError, ValueError):
        known.update(file.read_text().splitlines())
    new = failures.keys() - known
    if new and Trial(state).step is TrialStep.PENDING:
        raise PluginError(failures[min(new)])
    if failures.keys() != known:
        with suppress(OSError):  # the agent must start on a full disk too
            write_whole(file, "\n".join(failures).encode())
