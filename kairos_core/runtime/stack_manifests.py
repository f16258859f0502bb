"""Decides when a manifest of k0s in `p2p.files` keeps the text that is on the disk. Calls block.

k0s deploys each change of such a file at once, and deletes the objects that its stack (the directory) no longer has.
Nothing makes it skip a file, so a text must not be written if it may be taken back, or has only come back.

Source: docs.k0sproject.io, "Manifest Deployer".
"""

import hashlib
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from kairos_core.config.machine_files import MachineFile
from kairos_core.config.manifests import addon_of, is_manifest
from kairos_core.errors import EngineError
from kairos_core.host.deployed_manifests import Deployed, DeployedManifests


class StackManifests:
    """The manifests of k0s on this machine. `is_on_trial` returns True while the settings may still be taken back."""

    def __init__(self, state: Path, files: Sequence[MachineFile], is_on_trial: Callable[[], bool]) -> None:
        self._deployed = DeployedManifests(state)
        self._is_on_trial = is_on_trial
        self._digests: dict[str, list[str]] = {}  # from the machine's own files first, and the one that counts last
        for file in files:
            if is_manifest(file.path) and not addon_of(file.path):
                self._digests.setdefault(file.path, []).append(hashlib.sha256(file.text.encode()).hexdigest())
        self.is_waiting = False
        """True if `hold` must be called again after the trial."""

    def hold(self) -> set[str]:
        """Return the paths that must not be written now, and record the texts of the others. Raises EngineError."""
        held = set()
        is_on_trial = bool(self._digests) and self._is_on_trial()
        self.is_waiting = is_on_trial
        for path, digests in self._digests.items():
            try:
                recorded = self._deployed.get(path).digests
                # The removal of an applied text uncovers that of the machine's own files, which is not a new one.
                has_come_back = len(recorded) > len(digests) and recorded[: len(digests)] == digests
                if os.path.lexists(path) and (is_on_trial or has_come_back):
                    held.add(path)
                else:
                    self._deployed.save(path, Deployed(digests))
            except OSError as error:
                raise EngineError(f"cannot record the manifest {path}: {error.strerror}. Check the disk") from None
        return held
