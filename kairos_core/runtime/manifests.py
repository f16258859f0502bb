"""Lets k3s deploy each text of a manifest in `p2p.files` once, and never one that has only come back.

At each start, a k3s server applies its own files again, and deletes the objects that they lack. It starts at boot,
without the agent. So an old disk, or a master that a rollout has not reached, would delete the newer objects. Therefore
a manifest is held, except from a change of its text until the cluster's Addon has that text's checksum.

Source: k3s-io/k3s, pkg/deploy/controller.go.
"""

import hashlib
import logging
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from kairos_core.config.machine_files import MachineFile
from kairos_core.config.manifests import addon_of, objects_in
from kairos_core.errors import EngineError
from kairos_core.host.deployed_manifests import Deployed, DeployedManifests, hold, release
from kairos_core.host.threads import finish_in_thread
from kairos_core.host.written_files import WrittenFiles, copy_of
from kairos_core.kubernetes.objects import ClusterObjects
from kairos_core.settings import SecretStr

logger = logging.getLogger(__name__)


class Manifests:
    """The manifests of k3s on this master. `is_on_trial` returns True while the settings may still be taken back."""

    def __init__(self, state: Path, files: Sequence[MachineFile], is_on_trial: Callable[[], bool]) -> None:
        self._written = WrittenFiles(state)
        self._deployed = DeployedManifests(state)
        self._is_on_trial = is_on_trial
        self._texts: dict[str, list[str]] = {}  # from the machine's own files first, and the one that counts last
        for file in files:
            if addon_of(file.path):
                self._texts.setdefault(file.path, []).append(file.text)
        self._waiting: set[str] = set()

    async def expect_start(self, *, is_new_master: bool) -> None:
        """Call this before the files are written. A new master may have any text, so it changes no existing Addon."""
        self._waiting = set(self._texts)
        for path in self._texts if is_new_master else ():
            try:
                await finish_in_thread(self._assume_deployed, path)
            except OSError as error:
                raise EngineError(f"cannot record the manifest {path}: {error.strerror}. Check the disk") from None

    async def follow(self, kubeconfig: SecretStr) -> None:
        """Hold or release each manifest that k3s may still have to deploy. The next call repeats a failure."""
        for path in sorted(self._waiting):
            try:
                client = ClusterObjects(kubeconfig.get_secret_value(), "kairos")
                addon = await client.get("k3s.cattle.io/v1/Addon", "kube-system", addon_of(path))
                checksum = (addon or {}).get("spec", {}).get("checksum", "")
                if await finish_in_thread(self._advance, path, checksum):
                    self._waiting.discard(path)
            except (EngineError, OSError) as error:
                logger.warning("cannot deploy the manifest %s yet: %s", path, error)

    async def forget(self) -> None:
        """Delete the record, after Kubernetes was removed from this machine."""
        with suppress(OSError):  # a new master replaces its entries
            await finish_in_thread(self._deployed.forget)

    def _assume_deployed(self, path: str) -> None:
        replaces_users_file = self._written.is_foreign(path) or os.path.lexists(copy_of(path))
        if not replaces_users_file:  # as in an adopted cluster, where the text is meant to be a change
            self._deployed.save(path, self._describe(path))

    def _advance(self, path: str, checksum: str) -> bool:
        """Return True if nothing is left to do. `checksum` is that of the cluster's Addon, or "" without any."""
        wanted = self._describe(path)
        if checksum == wanted.digests[-1]:
            hold(path)
            self._deployed.save(path, wanted)
            return True
        # The removal of an applied text uncovers that of the machine's own files, which is not a new one.
        is_known = self._deployed.get(path).digests[: len(wanted.digests)] == wanted.digests
        if checksum and is_known:
            logger.warning("k3s does not deploy %s, because the cluster has another text, which may be newer", path)
            hold(path)
            return True
        if not (checksum and self._is_on_trial()):
            release(path)
        return False

    def _describe(self, path: str) -> Deployed:
        texts = self._texts[path]
        return Deployed([hashlib.sha256(each.encode()).hexdigest() for each in texts], sorted(objects_in(texts[-1])))
