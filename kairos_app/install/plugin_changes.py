"""Checks the plugins before and after an installation or removal, and undoes a change that breaks something."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from importlib.metadata import Distribution
from pathlib import Path

from kairos_app.install.package_backup import restored_on_error
from kairos_core.errors import PluginError

TIMEOUT = 180.0
"""Seconds that a check may take. It imports all plugins, which is slow on a small, busy machine."""

CONFIGURATION = "the configuration"
_CRASH = "the check"


@dataclass(slots=True, kw_only=True)
class PluginState:
    """The result of a check of the installed plugins."""

    problems: dict[str, str] = field(default_factory=dict)  # by subject, such as a distribution or CONFIGURATION
    warnings: list[str] = field(default_factory=list)
    in_use: list[str] | None = None  # the engine and the networks, if an agent has run on this machine


@contextmanager
def checked_change(
    packages: Callable[[], Iterable[Distribution]], directory: Path, installed: Collection[str] = ()
) -> Iterator[None]:
    """Undo the block's changes to Python packages if it fails, or causes a new problem. Raises PluginError.

    `installed` names the distributions that it installs. For the other arguments, see `restored_on_error`.
    """
    before = _check()
    try:
        with restored_on_error(packages, directory):
            yield
            after = _check()
            if problems := new_problems(before, after, installed):
                advice = "Choose another version of the plugin" if installed else "First remove what needs the plugin"
                raise PluginError("\n".join((*problems, f"Nothing was changed. {advice}, or change the settings.")))
    except OSError as error:
        raise PluginError(f"cannot change the plugins in {directory}: {error}. Check its owner and disk.") from error
    for warning in dict.fromkeys(after.warnings):
        if warning not in before.warnings:
            sys.stderr.write(f"Warning: {warning}\n")


def new_problems(before: PluginState, after: PluginState, installed: Collection[str]) -> list[str]:
    """Return the reasons to undo a change. Older problems do not count, so that they can be repaired one by one."""
    known = after.problems if _CRASH in before.problems else before.problems
    problems = [text for subject, text in after.problems.items() if subject in installed or subject not in known]
    if before.in_use is not None and after.in_use is not None:
        problems += [
            f"this node would stop using the {each}. If you want that, add it to p2p.plugins.disabled first."
            for each in before.in_use
            if each not in after.in_use
        ]
    return problems


def _check() -> PluginState:
    with tempfile.TemporaryDirectory() as work:
        result = Path(work, "result.json")
        # -B: a compiled file that pip has not recorded would outlive its package.
        command = (sys.executable, "-P", "-B", "-m", "kairos_app.cli.plugins.plugin_check", str(result))
        try:
            done = subprocess.run(command, input=b"", capture_output=True, timeout=TIMEOUT, check=False)
        except subprocess.TimeoutExpired as error:
            reason = _last_line(error.stderr or b"") or "no message"
            return PluginState(problems={_CRASH: f"the plugins did not load within {TIMEOUT:.0f} s: {reason}"})
        if done.returncode == 0 and result.exists():
            return PluginState(**json.loads(result.read_text()))
    reason = _last_line(done.stderr) or f"exit code {done.returncode}"
    return PluginState(problems={_CRASH: f"Kairos would crash when it loads the plugins: {reason}"})


def _last_line(output: bytes) -> str:
    return output.decode(errors="replace").strip().rpartition("\n")[2]
