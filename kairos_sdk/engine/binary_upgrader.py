"""Upgrades a Kubernetes engine whose release consists of binaries and an optional archive of container images.

Each version is a directory next to the installed binaries. A switch only creates hard links and renames them, so it
needs no disk space, and a power cut leaves each binary either old or new.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
from abc import abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.interfaces.upgrade import MirrorScope, Upgrader
from kairos_core.system.files import is_present, sync_to_disk
from kairos_core.version import is_older, release_order, version_numbers
from kairos_sdk.datastore.operations import datastore_errors, finish_in_thread
from kairos_sdk.engine.etcd_versions import UNREADABLE, etcd_step_problem
from kairos_sdk.engine.foreign import Intent, refuse_foreign
from kairos_sdk.engine.image_imports import current_copy, draft_path, put_copy
from kairos_sdk.engine.kernel_checks import has_cgroup_v1
from kairos_sdk.engine.release_names import release_name
from kairos_sdk.host.files import replacing
from kairos_sdk.host.kairos_os import is_kairos_os
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.definition import File, Home
from kairos_sdk.service.installed_files import Disk
lazy from kairos_sdk.datastore import etcd

__all__ = ["BinaryUpgrader"]

BINARIES = "/usr/local/bin"
"""Where the binaries are installed. Those of a package in /usr/bin stay untouched."""

_OS_BINARIES = "/usr/bin"
_NAME = re.compile(r"\w[\w.+-]{0,63}", re.ASCII)
_IMAGES = "kairos-upgrade-"
_OBSERVED_RELEASES = 4
"""Earlier releases whose version of etcd is kept. An undo needs the last, and each goes into the inventory."""
_READ_ATTEMPTS = 3
"""A running etcd may reuse a page of its database while it is being read."""
_NEEDS_CGROUP_V2 = (1, 35)
_CGROUP_V1 = (
    "it has cgroup v1, which 1.35 refuses. Boot it with systemd.unified_cgroup_hierarchy=1, or use kairos apply to {}"
)
_ALLOWS_CGROUP_V1 = re.compile(r"^[^#\n]*fail-?cgroupv1\W{1,4}false", re.IGNORECASE | re.MULTILINE)
_KUBELET_SETTINGS = ("etc/rancher/k3s/config.yaml", "etc/rancher/k3s/config.yaml.d/*", "var/lib/kubelet/config.yaml")
"""The files, besides those that Kairos writes, in which users configure the kubelet."""


@dataclass(frozen=True, slots=True)
class _Record:
    """The saved state of upgrades: the installed version and the previous version.

    `programs` lists the binaries to delete when the engine is removed. `etcd` has the version of etcd's data at the
    time when each release was replaced by a newer one.
    """

    version: str = ""
    previous: str = ""
    programs: tuple[str, ...] = ()
    etcd: Mapping[str, str] = field(default_factory=dict)


class BinaryUpgrader(Upgrader):
    """Upgrades an engine by replacing the binaries that are listed in `programs`.

    Any other file of a release is treated as an archive of container images. `arguments` are those that the user has
    configured for the engine. `mirror` answers `mirror_scope`.
    """

    programs: tuple[str, ...]
    clients: tuple[str, ...] = ()
    """The `programs` that work with other versions too. If a version has no copy of one, the installed one stays."""
    cgroup_v1_fix = "give its kubelet the flag --fail-cgroupv1=false"
    """The change of this engine's settings that lets Kubernetes 1.35 and later run on cgroup v1."""
    first_build = ""
    """The suffix of a version's first release, such as `k3s1`. Upstream Kubernetes has none."""
    import_directory = ""
    """The directory, within the engine's data directory, whose image archives the engine imports while it runs."""
    etcd_directory = ""
    """The directory, within the engine's data directory, that exists only on a member of etcd."""
    etcd_database = ""
    """The database file of that etcd, within the same directory. It tells which version of etcd has written it."""

    def __init__(
        self, disk: Disk, home: Home, *, arguments: Sequence[str] = (), mirror: Callable[[], MirrorScope] | None = None
    ) -> None:
        self.disk = disk
        self._mirror = mirror
        self._arguments = arguments
        self._file = f"{home.state}/upgrade.json"
        self._binaries = disk.path(f"{BINARIES}/.kairos-{self.engine}")
        self._images = disk.path(f"{home.state}/images")

    @abstractmethod
    def find(self, name: str) -> str | None:
        """Return the path of the binary that the engine uses, or None."""

    @abstractmethod
    async def version_of(self, name: str, path: str) -> str:
        """Run a binary to read its version, and return that version. Raises EngineError."""

    @property
    def ordered(self) -> str:
        """The version that the last upgrade or rollback installed, or "". It overrides the configured version."""
        return self._record().version

    def expected_version(self) -> str:
        return self.ordered

    def release_name(self, version: str) -> str:
        if name := release_name(version, self.first_build):
            return name
        product = self.engine if self.first_build else "Kubernetes"
        example = release_name("1.34.3", self.first_build)
        raise EngineError(f"{version!a} is not a valid {product} version (example: {example})")

    def staged(self, version: str, name: str) -> Path:
        """Return the path at which `stage` stores one binary of the given version."""
        if not (_NAME.fullmatch(version) and _NAME.fullmatch(name)):
            raise EngineError(f"{name!a} of {version!a} is not a valid file of a {self.engine} release.")
        return self._binaries / version / name

    async def installed(self) -> str | None:
        path = await asyncio.to_thread(self.find, self.programs[0])
        return await self.version_of(self.programs[0], path) if path else None

    def is_from_os_image(self) -> bool:
        program = self.os_program()
        found = self.find(self.programs[0]) if program else None
        return bool(program and found and program.samefile(found))

    def has_copied_images(self) -> bool:
        return any(self._images.glob("*/[!.]*"))

    def mirror_scope(self) -> MirrorScope:
        return self._mirror() if self._mirror else MirrorScope.NONE

    async def local_files(self) -> Mapping[str, Path]:
        if not await asyncio.to_thread(self.has_copied_images):
            return {}
        version = await self.installed()
        archives = self._archives(version) if version else {}
        return {**self._installed_programs(), **archives} if archives else {}

    def _installed_programs(self) -> dict[str, Path]:
        return {name: Path(path) for name in self.programs if (path := self.find(name))}

    def _archives(self, version: str) -> dict[str, Path]:
        return {path.name: path for path in sorted((self._images / version).glob("[!.]*"))}

    async def hidden_os_version(self) -> str:
        """Return the version in the OS image if an upgrade has installed a binary that hides it; otherwise ""."""
        name = self.programs[0]
        program = self.os_program()
        return await self.version_of(name, str(program)) if program and name in self._record().programs else ""

    def os_program(self) -> Path | None:
        """Return the main binary in the image of the Kairos OS, or None on another system."""
        program = self.disk.path(f"{_OS_BINARIES}/{self.programs[0]}")
        return program if is_kairos_os(self.disk.root) and is_present(program) else None

    def has_etcd(self) -> bool:
        data = self.disk.state().data_directory
        with datastore_errors("look for the data of etcd"):
            return bool(data and self.etcd_directory) and is_present(self.disk.path(f"{data}/{self.etcd_directory}"))

    async def observed_etcd_versions(self) -> Mapping[str, str]:
        if not (version := await asyncio.to_thread(self._etcd_data_version)):
            return {}
        record = self._record()
        return {**record.etcd, await self._working_version() or record.version: version}

    def _etcd_data_version(self) -> str:
        """Return the version of etcd's data, which may be `UNREADABLE`, or "" on a machine without it. Blocks."""
        for _ in range(_READ_ATTEMPTS):
            with suppress(EngineError, OSError, ValueError):
                if not (self.etcd_database and self.has_etcd()):
                    return ""
                database = self.disk.path(f"{self.disk.state().data_directory}/{self.etcd_database}")
                return ".".join(map(str, etcd.version_of(database)))
        return UNREADABLE

    def minor_upgrade_problem(self, installed: str) -> str:
        if (numbers := release_order(installed)) and self.has_etcd():
            following = self.release_name(f"{numbers[0]}.{numbers[1] + 1}.0")
            if problem := etcd_step_problem(self.etcd_versions, installed, following):
                return problem
        with datastore_errors("read the kubelet's settings"):
            is_refused = installed.startswith("v1.34.") and self._refuses_cgroups()
        return _CGROUP_V1.format(self.cgroup_v1_fix) if is_refused else ""

    async def stage(self, version: str, files: Mapping[str, Path]) -> None:
        await self._refuse_foreign()
        if (problem := self.version_problem(version)) and version != await self._working_version():
            raise EngineError(f"{problem}. Choose a newer version.")
        with datastore_errors(f"store {self.engine} {version}"):
            await self._check_cgroups(version)
            await finish_in_thread(self._copy, version, files, await self._working_version())
        if not files or any(name in self.programs for name in files):
            await self._check_programs(version)
            await self.check_settings(version, self.staged(version, self.programs[0]))
        if self.import_directory and (data := self.disk.state().data_directory):
            # The first master that is upgraded starts new system pods, also on the machines that still wait.
            with datastore_errors("provide the container images"):
                await finish_in_thread(self._import, version, self.disk.path(data) / self.import_directory, files)

    async def _working_version(self) -> str:
        with suppress(EngineError):
            return await self.installed() or ""
        return ""

    async def _check_programs(self, version: str) -> None:
        for name, path in self._sources(version).items():
            try:
                found = await self.version_of(name, str(path))
            except EngineError as error:
                raise EngineError(f"the new {name} does not run on this machine: {error}") from None
            if found != version:
                raise EngineError(f"the new {name} has the version {found[:40]}, not {version}.")

    def settings_problem(self, installed: str, version: str, program: Path) -> str:
        """Return why the `program` of a newer version would not run with this machine's settings, or "". Blocks."""
        return ""

    async def check_settings(self, version: str, program: Path) -> None:
        """Raise EngineError for a `settings_problem`. An older version passes: its restore brings its own settings."""
        installed = await self._working_version()
        if not is_older(installed, version):
            return
        if problem := await asyncio.to_thread(self.settings_problem, installed, version, program):
            raise EngineError(f"this machine cannot run {version}: {problem}.")

    async def _refuse_foreign(self) -> None:
        await asyncio.to_thread(refuse_foreign, self.disk.root, Intent(self.engine))

    async def switch(self, version: str) -> None:
        await self._refuse_foreign()
        with datastore_errors(f"install {self.engine} {version}"):
            replaced = [old for name in self.programs if (old := await self._keep(name)) not in ("", version)]
            await finish_in_thread(self._install, version, replaced[0] if replaced else "")

    def provide_images(self, directory: str) -> bool:
        """Copy the container images of the installed and the staged version to the engine's import directory. Blocks.

        Returns True if that directory has the images of an upgrade.
        """
        record = self._record()
        target = self.disk.path(directory)
        with datastore_errors("provide the container images"):
            versions = [each.name for each in self._images.glob("*")]
            # The archive of an earlier version could replace an image by its earlier build.
            staged = [each for each in versions if each != record.previous and not is_older(each, record.version)]
            wanted = [each for each in versions if each == record.version or each in staged]
            provided = {path for version in wanted for path in self._import(version, target)}
            if record.version and self._archives(record.version):  # otherwise older images are better than none
                for other in set(target.glob(f"{_IMAGES}*")) - provided:
                    other.unlink()
            return any(target.glob(f"{_IMAGES}*"))

    def _import(self, version: str, directory: Path, changed: Collection[str] = ()) -> list[Path]:
        """Put a version's image archives into an import directory, and return their paths there. Raises OSError."""
        paths = []
        for name, archive in self._archives(version).items():
            path = directory / f"{_IMAGES}{version}-{name}"
            copy = None if name in changed else current_copy(archive, path)
            if copy is None:
                _link_or_copy(archive, draft_path(path))
                copy = put_copy(archive, path)
            paths.append(copy)
        return paths

    def remove(self) -> None:
        """Delete the versions that upgrades installed, and restore the administrator's own binaries. Blocking call."""
        for name in self._record().programs:
            self.disk.remove(f"{BINARIES}/{name}")
        for directory in (self._binaries, self._images):
            delete_tree(directory, ignore_errors=True)
        self.disk.remove(self._file)

    async def _check_cgroups(self, version: str) -> None:
        """Refuse the step to Kubernetes 1.35 or later on cgroup v1. A worker may skip minor versions."""
        if version_numbers(version) < _NEEDS_CGROUP_V2:
            return
        if await asyncio.to_thread(self._refuses_cgroups):
            installed = await self.installed()
            if installed and version_numbers(installed) < _NEEDS_CGROUP_V2:
                raise EngineError(f"this machine cannot run {version}: {_CGROUP_V1.format(self.cgroup_v1_fix)}.")

    def _refuses_cgroups(self) -> bool:
        """Return True if a kubelet of 1.35 would not start: this machine has cgroup v1, and no setting allows it."""
        if not has_cgroup_v1(self.disk.root):
            return False
        files = [*map(self.disk.path, self.disk.state().files)]
        # Once the service is installed, its files have only the arguments of this machine's role.
        if not files and any(map(_ALLOWS_CGROUP_V1.search, self._arguments)):
            return False
        files += [file for pattern in _KUBELET_SETTINGS for file in self.disk.root.glob(pattern)]
        return not any(_ALLOWS_CGROUP_V1.search(each.read_text(errors="replace")) for each in files if each.is_file())

    def _copy(self, version: str, files: Mapping[str, Path], installed: str) -> None:
        for name in self.programs:
            self._check_path(name)
        record = self._record()
        self._delete_except({version, installed, record.version, record.previous})
        for name, file in files.items():
            path = self.staged(version, name)
            if name in self.programs:
                _copy_whole(file, path, 0o755)
            else:
                _copy_whole(file, self._images / version / name, 0o600)

    def _check_path(self, name: str) -> None:
        """Refuse an upgrade that would have no effect, because the engine would still find another binary first."""
        found = self.find(name)
        if found is None or self.disk.root != Path("/"):
            return
        search = [os.path.realpath(each) for each in os.get_exec_path()]
        ours = os.path.realpath(BINARIES)
        theirs = os.path.realpath(Path(found).parent)
        if theirs in (search[: search.index(ours)] if ours in search else search):
            raise EngineError(
                f"the program {found} would hide the new {name}. Put {BINARIES} first in the agent's PATH."
            )

    def _delete_except(self, versions: Collection[str]) -> None:
        for directory in (*self._binaries.glob("*"), *self._images.glob("*")):
            if directory.name not in versions:
                delete_tree(directory)

    async def _keep(self, name: str) -> str:
        """Back up an installed binary for a rollback, and return its version; "" if no working binary exists."""
        path = self.find(name)
        try:
            version = await self.version_of(name, path) if path else ""
            copy = self.staged(version, name)
        except EngineError:
            return ""
        if path and not is_present(copy):
            await finish_in_thread(_copy_whole, Path(path), copy, 0o755)
        # A tool that overwrites the installed binary in place also changes the stored version, which is a hard link.
        for stored in self._binaries.glob(f"*/{name}"):
            if path and stored != copy and stored.samefile(path):
                stored.unlink()
        return version

    def _sources(self, version: str) -> dict[str, Path]:
        sources = {name: path for name in self.programs if is_present(path := self.staged(version, name))}
        if missing := [name for name in self.programs if name not in (*sources, *self.clients)]:
            raise EngineError(f"this machine has no copy of {missing[0]} {version}.")
        return sources

    def _install(self, version: str, replaced: str) -> None:
        sources = self._sources(version)
        record = self._record()
        own = self.disk.state().program
        for name in set(sources) - set(record.programs):
            path = f"{BINARIES}/{name}"
            if is_present(self.disk.path(path)) and own not in (path, str(self.disk.path(path))):
                self.disk.keep_aside(path)
        installed = dict.fromkeys((*record.programs, *sources))
        names = tuple(name for name in installed if not own.endswith(f"{BINARIES}/{name}"))
        record = replace(record, version=version, previous=replaced or record.previous, programs=names)
        if is_older(replaced, version) and (data := self._etcd_data_version()) not in ("", UNREADABLE):
            earlier = [each for each in record.etcd.items() if each[0] != replaced]
            record = replace(record, etcd=dict([*earlier, (replaced, data)][-_OBSERVED_RELEASES:]))
        self.disk.write(File(self._file, json.dumps(asdict(record))))
        for name, source in sources.items():
            target = self.disk.path(f"{BINARIES}/{name}")
            if not (is_present(target) and target.samefile(source)):
                self.disk.remember(running="")  # the next apply restarts the service
                _link_over(source, target)

    def _record(self) -> _Record:
        try:
            saved = json.loads(self.disk.read(self._file) or "{}")
            return _Record(
                version=saved.get("version", ""),
                previous=saved.get("previous", ""),
                programs=tuple(saved.get("programs", ())),
                etcd=dict(saved.get("etcd", {})),
            )
        except ValueError, TypeError, AttributeError:
            raise EngineError(f"{self._file} is damaged. Remove it, and upgrade Kubernetes again.") from None


def _copy_whole(source: Path, path: Path, mode: int) -> None:
    """Copy a file, so that it appears complete or not at all. Raises OSError."""
    with replacing(path) as draft:
        shutil.copyfile(source, draft)
        draft.chmod(mode)
    sync_to_disk(path.parent.parent)


def _link_or_copy(archive: Path, draft: Path) -> None:
    draft.parent.mkdir(parents=True, exist_ok=True)
    draft.unlink(missing_ok=True)
    try:
        os.link(archive, draft)
    except OSError:  # another file system
        _copy_whole(archive, draft, 0o600)


def _link_over(source: Path, target: Path) -> None:
    with suppress(OSError):  # k3s' SELinux policy needs the label of the old binary
        os.setxattr(source, "security.selinux", os.getxattr(target, "security.selinux"))
    with replacing(target) as draft:
        os.link(source, draft)
