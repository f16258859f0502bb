"""Switches this machine to another version of the Kairos agent during a rolling upgrade.

An order's target is `{"archives": {ARCH: …}}`, or `{"leave": [BUILD, …]}`, with which machines that run one of these
builds return to their previous version.
"""

from __future__ import annotations

import platform
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_app.install.upgrades import AgentVersions, describe_installation
from kairos_core.host.files import APPLIED_SETTINGS
from kairos_core.version import version_numbers
from kairos_fleet.agent.archive import Archive, archive_for
from kairos_fleet.agent.unpacking import new_work, unpack
from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.rules import Need
from kairos_fleet.trial_action import VALIDATION_TIMEOUT, TrialAction, on_disk
from kairos_sdk.blobs.store import spare_space
from kairos_sdk.errors import OperationError
from kairos_sdk.service.supervisor import complete_program
from kairos_sdk.text import format_size

if TYPE_CHECKING:
    from kairos_fleet.fleet import Fleet

ADVICE = {
    "pip": "was installed with pip or uv. Upgrade it with that tool, and restart it",
    "package": "was installed from a .deb or .rpm. Upgrade it with the package manager",
    "unmanaged": "is not the service of `kairos install`. Replace its container image, or run install.sh there",
}
"""Advice for each kind of agent that this rollout does not upgrade, by the result of `describe_installation`."""


class UpgradeAgent(TrialAction):
    """Unpacks a new agent version beside the running one, and points the symlink `current` to the new version."""

    def __init__(self, fleet: Fleet) -> None:
        super().__init__(fleet)
        self._method, self._build = describe_installation()

    async def prepare(self, order: Order) -> Need:
        if self._method in ADVICE:
            raise OperationError(f"its agent {ADVICE[self._method]}")
        if "leave" in order.target:
            if self._build not in order.target["leave"]:
                return Need.NOTHING
            await self._check_previous_version()
            return Need.TURN
        archive = archive_for(order.target, platform.machine())
        if archive is None:
            raise OperationError(f"the upgrade has no archive for the machine's architecture, {platform.machine()}")
        if archive.build == self._build or version_numbers(archive.build) < version_numbers(self._build):
            return Need.NOTHING
        await self._unpack(order, archive)
        return Need.TURN

    def files(self, order: Order) -> Collection[str]:
        return [each["sha256"] for each in order.target.get("archives", {}).values()]

    def changed_paths(self) -> Sequence[Path]:
        return [AgentVersions().home / link for link in ("current", "previous")]

    def is_switched(self, order: Order) -> bool:
        archive = archive_for(order.target, platform.machine())
        return self._build == archive.build if archive else self._build not in order.target["leave"]

    def switch(self, order: Order) -> None:
        versions = AgentVersions()
        archive = archive_for(order.target, platform.machine())
        with versions.locked():
            current = versions.target("current")
            if archive is None and current and current.name not in order.target["leave"]:
                return
            tree = versions.home / archive.build if archive else versions.target("previous")
            if tree is None or not tree.is_dir():
                raise OperationError(f"the prepared Kairos version is no longer in the directory {versions.home}")
            versions.switch(tree)

    def clean_up(self) -> None:
        versions = AgentVersions()
        with versions.locked():
            versions.prune()

    async def _check_previous_version(self) -> None:
        """Raise OperationError unless it exists and accepts the settings.

        Its agent would not start with a newer one.
        """
        versions = AgentVersions()
        previous = versions.target("previous")
        if previous is None:
            raise OperationError(f"the directory {versions.home} has no previous version of Kairos")
        files = list(self._host.config_paths)
        applied = self._host.state_directory / APPLIED_SETTINGS
        if await on_disk(applied.exists):
            files.append(str(applied))
        command = (str(previous / "bin/kairos"), "config", "--json", "--", *files)
        code, _, errors = await complete_program(*command, timeout=VALIDATION_TIMEOUT)
        if code:
            reason = errors.strip().removeprefix("Error: ").partition("\n")[0].rstrip(".?")
            raise OperationError(
                f"Kairos {previous.name} refuses the machine's settings ({reason}). "
                "Remove that setting from its file, or with: kairos apply --unset KEY"
            )

    async def _unpack(self, order: Order, archive: Archive) -> None:
        versions = AgentVersions()
        file = self._fleet.blobs.store.path(archive.blob)
        if not (versions.home / archive.build).exists():
            await self._require_room(versions.home, archive.unpacked)
            file = await self._fleet.rollouts.download(order, archive.blob)
            await self._require_room(versions.home, archive.unpacked)
        work = new_work()
        self._fleet.blobs.heavy_work.add(work)
        await unpack(file, archive.build, work)

    async def _require_room(self, directory: Path, size: int) -> None:
        if (missing := size - await on_disk(spare_space, directory, self._fleet.host.engine)) > 0:
            raise OperationError(f"the disk of {directory} is almost full. Free {format_size(missing)}")
