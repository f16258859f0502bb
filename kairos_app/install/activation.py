"""Makes an unpacked archive the machine's current version of Kairos."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from kairos_app.install.init_system import installed_init, running_init
from kairos_app.install.installer import Installation
from kairos_app.install.plugin_choice import inherit_plugins, package_warnings
from kairos_app.install.versions import Versions
from kairos_core.errors import ServiceError

SELF_TEST_TIMEOUT = 600.0
"""Seconds that a self-test may take. It imports every module, which is slow on a small, busy machine."""


def services() -> list[Installation]:
    """Return the services that Kairos has installed on this machine. Without root, none can be changed."""
    if os.geteuid() != 0:
        return []
    running = running_init()
    init = running or installed_init()
    found = [Installation(each, is_live=running is not None) for each in (init, init.for_relay())] if init else []
    return [service for service in found if service.is_installed()]


def activate(versions: Versions, source: Path, *, test: bool, restart: bool) -> Iterator[str]:
    """Install and activate an unpacked Kairos version; yield the steps. Idempotent. Raises ServiceError, OSError.

    If the self-test fails, nothing changes. Without `restart`, the next `kairos install` restarts the services.
    """
    with versions.locked():
        tree = versions.add(source)
        is_new = versions.target("current") != tree
        ours = [service for service in services() if service.runs(versions.program)]
        try:
            if source != versions.target("previous"):  # a rollback returns to the previous plugins too
                inherit_plugins(versions, tree)
            if is_new and test:
                run_self_test(tree)
            yield from package_warnings(versions, tree)
            versions.link()
            if is_new:
                for service in ours:
                    service.require_restart()
                versions.switch(tree)
            when = "now" if is_new else "already"
            yield f"Kairos {tree.name} is {when} the current version in {versions.home}"
            yield from _restart(versions, ours) if restart else ()
        finally:
            versions.prune()
    for service in services():
        if not service.runs(versions.program):
            yield (
                f"The {service.program} still runs another installation. To switch it, run "
                f"`{versions.program} install` with the options that you installed it with."
            )


def run_self_test(tree: Path) -> None:
    """Run an unpacked Kairos version's self-test. Raises ServiceError on failure, OSError if it cannot run here."""
    command = (tree / "bin/kairos", "self", "test")
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=SELF_TEST_TIMEOUT)
        if not done.returncode:
            return
        reason = done.stderr.strip().removeprefix("Error: ") or f"exit code {done.returncode}"
    except subprocess.TimeoutExpired:
        reason = f"it did not end within {SELF_TEST_TIMEOUT:.0f} s"
    raise ServiceError(
        f"the new version of Kairos ({tree.name}) failed its self-test, so nothing was changed: {reason}"
    )


def _restart(versions: Versions, installed: list[Installation]) -> Iterator[str]:
    for service in installed:
        try:
            if service.restart_if_required():
                yield f"restarted the {service.program}"
        except ServiceError as error:
            if versions.target("previous") is None:
                raise
            raise ServiceError(f"{error}\nTo roll back: {versions.home}/previous/bin/kairos self activate") from error
