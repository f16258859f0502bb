"""Learns which files in `server/manifests` are k3s' own, and which are the user's.

At each start, k3s writes its packaged manifests there, and logs the path of each. Logs are rotated, so a record keeps
the hash of each such file. A file with any other content is the user's, even under one of k3s' names.

Source: k3s-io/k3s, pkg/deploy/stage.go and pkg/deploy/controller.go.
"""

import asyncio
import json
import logging
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from datetime import datetime
from pathlib import Path

lazy import yaml

from kairos_core import EngineError, EngineState
from kairos_core.interfaces.add_ons import AddOns
from kairos_engine_k3s.launch import HOME
from kairos_engine_k3s.manifests import DEPLOYED
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.files import file_digest
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor
lazy from kairos_core.yaml.parsers import load_yaml_documents

PACKAGED = f"{HOME.state}/packaged-manifests.json"
"""The file with the record."""

FIRST_PAUSE = 5.0
"""Seconds until the files are compared with the record again, because k3s may write them later. Then it doubles."""

TOLERANCE = 2.5
"""Seconds by which a file's time may differ from that of its line in the log, which has whole seconds.

With a higher value, an edit just after the start could pass as k3s' own. With a lower one, a slow disk could not."""

_WRITING = "Writing manifest: "
_LINE = re.compile(rf'time="([^"]+)" level=info msg="{_WRITING}.*/{DEPLOYED}/([^"]+)"')
_SUFFIXES = (".yaml", ".yml", ".json")

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class _Manifest:
    digest: str
    modified: float


@dataclass(frozen=True, slots=True)
class _Record:
    """All keys are paths within the directory.

    `packaged` and `others` have the hashes of the files that were found in the log, and of those that were not.
    `logged` has the time of the line that showed a packaged file.
    """

    packaged: dict[str, str] = field(default_factory=dict)
    others: dict[str, str] = field(default_factory=dict)
    logged: dict[str, float] = field(default_factory=dict)

    def is_packaged(self, name: str, manifest: _Manifest) -> bool:
        return self.packaged.get(name) == manifest.digest


class PackagedManifests:
    """The manifests that the k3s server on this machine has written."""

    def __init__(self, disk: Disk, supervisor: Supervisor) -> None:
        self._disk = disk
        self._supervisor = supervisor
        self._state: EngineState | None = None
        self._due = 0.0
        self._pause = FIRST_PAUSE

    def expect_start(self) -> None:
        """Call this when k3s may have been restarted."""
        self._state = None

    async def learn_if_due(self, data_directory: str, state: EngineState) -> None:
        """Update the record when k3s' state has changed, and then ever less often. A failure is only logged.

        A k3s that never becomes ready writes its manifests too, and an undo must know them.
        """
        if state is not self._state:
            self._state = state
            self._due = 0.0
            self._pause = FIRST_PAUSE
        if time.monotonic() >= self._due:
            self._due = time.monotonic() + self._pause
            self._pause *= 2
            try:
                await self._learn(_directory(self._disk, data_directory), repeats=False)
            except (EngineError, OSError) as error:
                _log.warning("cannot tell which manifests are k3s' own: %s", error)

    async def add_ons(self) -> AddOns:
        """Return the add-ons of k3s' manifests and of those that Kairos has written.

        Raises EngineError if they are unknown. That lasts until k3s' next start if the log of its last one is gone.
        """
        state = await asyncio.to_thread(self._disk.state)
        directory = _directory(self._disk, state.data_directory)
        try:
            files, record = await self._learn(directory, repeats=True)
            if not record.packaged:
                raise EngineError("the log of k3s no longer shows which manifests are its own")
            of_kairos = set(map(self._disk.path, state.files))
            own = {name for name in files if record.is_packaged(name, files[name]) or directory / name in of_kairos}
            return await asyncio.to_thread(_add_ons, directory, own, files.keys() - own)
        except OSError as error:
            raise EngineError(f"cannot read the manifests in {directory}: {error.strerror}") from None

    async def _learn(self, directory: Path, *, repeats: bool) -> tuple[dict[str, _Manifest], _Record]:
        """Look up the new files in the log. With `repeats`, also those that an earlier search has not found."""
        files = await asyncio.to_thread(_manifests_in, directory)
        before = await asyncio.to_thread(_read_record, self._disk)
        unknown = {name: each for name, each in files.items() if not before.is_packaged(name, each)}
        if not any(repeats or before.others.get(name) != each.digest for name, each in unknown.items()):
            return files, before
        written = dict(written_manifests(await self._supervisor.search_log("k3s", _WRITING)))
        record = _with_files(before, unknown, written)
        if record != before:
            await finish_in_thread(self._disk.write, File(PACKAGED, json.dumps(asdict(record))))
        return files, record


def written_manifests(lines: Iterable[str]) -> Iterator[tuple[str, float]]:
    """Yield the path within the directory, and the Unix time, of each manifest that k3s says it has written."""
    for line in lines:
        if match := _LINE.fullmatch(line):
            with suppress(ValueError):
                yield match[2], datetime.fromisoformat(match[1]).timestamp()


def remove_packaged_manifests(disk: Disk, data_directory: str) -> None:
    """Delete k3s' own manifests, before an older k3s may start. Blocks. Raises EngineError, OSError.

    That k3s writes those that it has. It would deploy the others too, as if they were the user's.
    """
    directory = _directory(disk, data_directory)
    for name, digest in _read_record(disk).packaged.items():
        with suppress(FileNotFoundError):
            if file_digest(directory / name) == digest:
                (directory / name).unlink()


def _with_files(before: _Record, unknown: Mapping[str, _Manifest], written: Mapping[str, float]) -> _Record:
    record = _Record(packaged=dict(before.packaged), logged=dict(before.logged))
    for name, manifest in unknown.items():
        logged = written.get(name)
        # If this line has already shown another content, somebody has changed the file since.
        if logged is not None and logged != before.logged.get(name) and abs(manifest.modified - logged) <= TOLERANCE:
            record.packaged[name] = manifest.digest
            record.logged[name] = logged
        else:
            record.others[name] = manifest.digest
    return record


def _read_record(disk: Disk) -> _Record:
    try:
        return _Record(**json.loads(disk.read(PACKAGED) or "{}"))
    except ValueError, TypeError:  # the log may still have what it said
        return _Record()


def _directory(disk: Disk, data_directory: str) -> Path:
    return disk.path(f"{data_directory}/{DEPLOYED}")


def _manifests_in(directory: Path) -> dict[str, _Manifest]:
    found = {}
    for path in directory.rglob("[!.]*", recurse_symlinks=True):
        if path.suffix.lower() in _SUFFIXES and path.is_file():
            # The time comes last, so that an edit in between cannot pass as older than it is.
            found[str(path.relative_to(directory))] = _Manifest(file_digest(path), path.stat().st_mtime)
    return found


def _add_ons(directory: Path, own: Iterable[str], others: Iterable[str]) -> AddOns:
    """Files of the same name share an Addon, even if they are in different directories."""
    names = set(map(_addon_name, own)) - set(map(_addon_name, others))
    releases = (release for name in own for release in _releases_in(directory / name))
    return AddOns(manifests=frozenset(names), releases=frozenset(releases))


def _addon_name(path: str) -> str:
    return Path(path).name.partition(".")[0]


def _releases_in(file: Path) -> Iterator[tuple[str, str]]:
    with suppress(yaml.YAMLError):  # k3s installs nothing from it either
        for document in load_yaml_documents(file.read_bytes()):
            if isinstance(document, dict) and document.get("kind") == "HelmChart":
                metadata = document["metadata"]
                target = (document.get("spec") or {}).get("targetNamespace")
                yield target or metadata.get("namespace", "default"), metadata["name"]
