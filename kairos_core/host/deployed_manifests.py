"""Keeps k3s from reading a manifest of `p2p.files`, and remembers what it has deployed from each. Calls block.

k3s ignores the manifest NAME while the file NAME.skip exists. `runtime.manifests` decides when it may read one.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from kairos_core.config.manifests import addon_of, is_manifest, objects_in
from kairos_core.host.damaged_files import keep_copy, read_json
from kairos_core.host.files import write_whole
from kairos_core.system.files import is_present

RECORD = "deployed-manifests.json"

_SKIP = b"Written by Kairos, so that k3s never deploys an outdated text. Change the manifest in p2p.files.\n"


def hold(path: str) -> None:
    """Make k3s ignore a manifest. Raises OSError."""
    if addon_of(path) and not is_present(_skip_file(path)):
        write_whole(_skip_file(path), _SKIP)


def release(path: str) -> None:
    """Let k3s read a manifest, unless the user has written the file that prevents it. Raises OSError."""
    if _is_held(path):
        _skip_file(path).unlink()


def _is_held(path: str) -> bool:
    with suppress(FileNotFoundError):
        return _skip_file(path).read_bytes() == _SKIP
    return False


def _skip_file(path: str) -> Path:
    return Path(f"{path}.skip")


@dataclass(frozen=True, slots=True)
class Deployed:
    """`digests` are those of the texts that the cloud-configs had for a path. The last one had these `objects`."""

    digests: Sequence[str] = ()
    objects: Sequence[str] = ()


class DeployedManifests:
    """The text that counts as deployed, by the name of its Addon, or with k0s by its path. It outlives its file."""

    def __init__(self, state: Path) -> None:
        self._file = state / RECORD

    def get(self, path: str) -> Deployed:
        """Return the entry for a manifest, which may be empty. Raises OSError."""
        return self._load().get(addon_of(path) or path, Deployed())

    def save(self, path: str, deployed: Deployed) -> None:
        """Replace the entry for a manifest. Raises OSError."""
        entries = self._load()
        key = addon_of(path) or path
        if entries.get(key) != deployed:
            entries[key] = deployed
            content = json.dumps({name: asdict(each) for name, each in entries.items()}).encode()
            write_whole(self._file, content)
            keep_copy(self._file, content)

    def objects(self, path: str) -> list[str]:
        """Return the objects that a new text at this path would have to list to keep them. Raises OSError."""
        found = set(self.get(path).objects)
        if is_manifest(path) and not _is_held(path) and Path(path).is_file():
            found.update(objects_in(Path(path).read_text(errors="replace")))
        return sorted(found)

    def forget(self) -> None:
        """Delete all entries. Raises OSError."""
        self._file.unlink(missing_ok=True)
        keep_copy(self._file, None)

    def _load(self) -> dict[str, Deployed]:
        with suppress(FileNotFoundError, ValueError, TypeError):
            return {name: Deployed(**each) for name, each in dict(read_json(self._file)).items()}
        return {}
