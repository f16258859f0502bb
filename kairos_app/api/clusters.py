"""The clusters that this user administers, and the one that a command selects.

A cluster called NAME has these files in ~/.config/kairos:

    NAME.yaml   its cloud-config
    NAME.path   instead of NAME.yaml: the path of a cloud-config that is kept elsewhere
    NAME.key    its operator key, if that is not the shared operator.key

In a pipeline, $KAIROS_CLUSTER_CONFIG takes the place of kairos.yaml. It has the path of a cloud-config, or its text.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_core.errors import ConfigError, KairosError
from kairos_sdk.system import directories

if TYPE_CHECKING:
    from kairos_app.api.status import StatusDocument


VARIABLE = "KAIROS_CLUSTER"
CONFIG_VARIABLE = "KAIROS_CLUSTER_CONFIG"
DEFAULT = "kairos"
"""The name of the cluster that commands use if none is selected."""

WARNING_HEADER = "Kairos-Warning"
"""The header with which a bridge repeats its summary in every response, if it may have the wrong network id."""

MAX_NAMES = 5
"""Other clusters that a `ClusterNotice` names."""

_current: ContextVar[ClusterNotice | None] = ContextVar("cluster_notice", default=None)
_NAME = re.compile(r"\w[\w.-]{0,62}")


@dataclass(frozen=True, slots=True)
class Cluster:
    """A cluster's name on this machine, and its cloud-config."""

    name: str
    file: Path

    @property
    def is_default(self) -> bool:
        """Whether commands use this cluster if none is selected."""
        return self.name == DEFAULT or list(known_clusters()) == [self.name]

    def network(self) -> tuple[str, str]:
        """Return the `network_hash` and `network_id` that the cluster's members report. Raises KairosError.

        The result is cached, because parsing the file takes longer than most commands.
        """
        cache = cache_directory() / f"{self.name}.network"
        digest = file_digest(self.file)
        with suppress(OSError, ValueError, TypeError):
            cached, network, network_id = json.loads(cache.read_bytes())
            if digest and cached == digest:
                return network, network_id
        from kairos_app.doctor.config_summary import summarize_config  # noqa: PLC0415
        from kairos_core.host.files import read_documents  # noqa: PLC0415

        summary = summarize_config(read_documents([self.file]))
        with suppress(OSError):
            cache.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            cache.write_text(json.dumps([digest, summary.network, summary.network_id]))
        return summary.network, summary.network_id


def config_directories() -> list[Path]:
    """Return this user's directory of cluster files. Under sudo, also return the calling user's."""
    own = directories.config_directory()
    caller = os.environ.get("SUDO_USER")
    return [own, Path(os.path.expanduser(f"~{caller}/.config"), "kairos")] if caller else [own]


def cache_directory() -> Path:
    """Return the directory for data about clusters that survives a reboot, but can be fetched again."""
    return directories.cache_directory() / "clusters"


def file_digest(file: Path) -> str:
    """Return the SHA-256 of a file, or "" if it cannot be read."""
    try:
        return hashlib.sha256(file.read_bytes()).hexdigest()
    except OSError:
        return ""


def known_clusters() -> dict[str, Cluster]:
    """Return the clusters whose files exist, by name. Raises ConfigError."""
    found: dict[str, Cluster] = {}
    if value := os.environ.get(CONFIG_VARIABLE):
        found[DEFAULT] = Cluster(DEFAULT, _file_with(value) if _is_content(value) else Path(value).absolute())
    for cluster in _listed_clusters():
        if os.path.isfile(cluster.file):
            found.setdefault(cluster.name, cluster)
    return dict(sorted(found.items()))


def all_clusters() -> dict[str, Cluster]:
    """Like `known_clusters`, but also those whose file has moved, or is on a disk that is not mounted."""
    listed = {each.name: each for each in _listed_clusters()}
    return dict(sorted((listed | known_clusters()).items()))


def _listed_clusters() -> Iterator[Cluster]:
    for directory in config_directories():
        with suppress(OSError):
            for entry in (*directory.glob("*.yaml"), *directory.glob("*.path")):
                if _NAME.fullmatch(entry.stem) and not os.path.isdir(entry):
                    yield Cluster(entry.stem, _target_of(entry) if entry.suffix == ".path" else entry)


def _target_of(pointer: Path) -> Path:
    """Return the path in NAME.path. If it cannot be read, return that file itself, so that errors name it."""
    try:
        return Path(os.fsdecode(pointer.read_bytes().rstrip(b"\r\n")))
    except OSError:
        return pointer


def missing_file_error(cluster: Cluster) -> ConfigError:
    """Return the error for a cluster of `all_clusters` that is not among the `known_clusters`."""
    return ConfigError(
        f"cannot find {cluster.file}, the file of the cluster {cluster.name}. Mount its disk, or copy the file to "
        f"{config_directories()[0] / cluster.name}.yaml. To forget the cluster, delete its entry in that directory."
    )


def _file_with(text: str) -> Path:
    """Return a private file with a cloud-config, which the bridge reads. Raises ConfigError."""
    from kairos_core.host.files import write_whole  # noqa: PLC0415
    from kairos_core.system.files import make_private_directory  # noqa: PLC0415

    content = os.fsencode(text)
    digest = hashlib.sha256(content).hexdigest()
    file = directories.runtime_directory() / f"{CONFIG_VARIABLE}-{digest[:12]}.yaml"  # jobs may share a machine
    try:
        make_private_directory(file.parent)
        if file_digest(file) != digest:
            write_whole(file, content)
    except OSError as error:
        problem = f"cannot save ${CONFIG_VARIABLE} in {file.parent}: {error.strerror}"
        raise ConfigError(f"{problem}. Set XDG_RUNTIME_DIR to a directory that you can write.") from None
    return file


def cluster_of(status: StatusDocument) -> Cluster | None:
    """Return the known cluster that an agent or bridge is in, given its status."""
    for cluster in known_clusters().values():
        with suppress(KairosError):  # another cluster's file is invalid
            if cluster.network() == (status["network_hash"], status["network_id"]):
                return cluster
    return None


def selected_name() -> str | None:
    """Return the name in --cluster or $KAIROS_CLUSTER, if there is one. Raises ConfigError."""
    name = os.environ.get(VARIABLE)
    if name and not _NAME.fullmatch(name):
        if _is_content(name):
            advice = f"For the text of the cluster's file, use ${CONFIG_VARIABLE}."
            raise ConfigError(f"--cluster or ${VARIABLE} is not a valid cluster name (example: prod). {advice}")
        raise ConfigError(f"{name!r} is not a valid cluster name (example: prod). See: kairos cluster list")
    return name or None


def selected_cluster() -> Cluster | None:
    """Return the cluster that the user has named, or else the default one; None if this user has no cluster.

    Raises ConfigError if the name is unknown, or if there are several clusters and no default.
    """
    name = selected_name()
    clusters = known_clusters()
    if name and name not in clusters:
        if missing := all_clusters().get(name):
            raise missing_file_error(missing)
        known = f"this machine has: {', '.join(clusters)}" if clusters else "this machine has none"
        raise ConfigError(f"unknown cluster {name!r}; {known}. To add it, copy its file to {new_cluster_file()}")
    if not name and len(clusters) > 1 and DEFAULT not in clusters:
        raise ConfigError(
            f"this machine has several clusters: {', '.join(clusters)}. Select one with --cluster NAME or ${VARIABLE}."
        )
    return clusters.get(name or DEFAULT) or next(iter(clusters.values()), None)


def new_cluster_file() -> Path:
    """Return the file that `kairos init` and `kairos deploy` use. It may not exist yet. Raises ConfigError."""
    name = selected_name() or DEFAULT
    known = known_clusters().get(name)
    return known.file if known else config_directories()[0] / f"{name}.yaml"


def remember_cluster(file: Path, name: str) -> Cluster:
    """Return the cluster of a file. An unknown file is added as `name`, or with a number after it. Raises ConfigError.

    It never gets the default name, so that it is not mistaken for kairos.yaml.
    """
    file = file.resolve()
    clusters = known_clusters()
    for cluster in clusters.values():
        if cluster.file.resolve() == file:
            return cluster
    wishes = (selected_name() or "", name, file.stem, file.parent.name, "cluster")
    name = next(each for each in wishes if each != DEFAULT and _NAME.fullmatch(each))
    name = next(each for n in count(1) if (each := name if n == 1 else f"{name[:56]}-{n}") not in clusters)
    pointer = config_directories()[0] / f"{name}.path"
    try:
        pointer.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        pointer.write_bytes(os.fsencode(file) + b"\n")
    except OSError as error:
        raise ConfigError(f"cannot write {pointer}: {error.strerror}. Check its directory's owner.") from None
    return Cluster(name, file)


class ClusterNotice:
    """One command's line about its cluster, because advice that is pasted from another cluster's status names none.

    The command's API clients call `reach` before their first request.
    """

    def __init__(self, wants_json: Callable[[], bool]) -> None:
        self._wants_json = wants_json
        self.name = ""
        self.is_in_doubt = False
        """True if the user has other clusters too, and has not selected one."""
        self._line = ""
        self._may_warn = True

    @staticmethod
    def current() -> ClusterNotice | None:
        """Return the notice of the running command. A program that only uses `ApiClient` has none."""
        return _current.get()

    @contextmanager
    def as_current(self) -> Iterator[None]:
        """Make this the notice of the running command."""
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def reach(self, name: str, *, is_known: bool = True) -> None:
        """Record the command's cluster. Print its name once, unless it is the only one and was not selected.

        A cluster that is not in `kairos cluster list` has its network id as its name.
        """
        if self.name:
            return
        self.name = name
        others = [each for each in known_clusters() if each != name or not is_known]
        if selected_name():
            self._line = "" if self._wants_json() else f"Cluster: {name}"
        elif others:
            self.is_in_doubt = True
            listed = ", ".join(others[:MAX_NAMES])
            if len(others) > MAX_NAMES:
                listed += f" and {len(others) - MAX_NAMES} more"
            reason = "because none was selected" if is_known else "of the agent or bridge that runs here"
            self._line = f"Cluster: {name}, {reason}. For another one ({listed}), add --cluster NAME."
        self.show()

    def warn(self, warning: str) -> None:
        """Print the bridge's warning about its cluster, once in a command."""
        if self._may_warn and warning.isprintable():
            self._may_warn = False
            sys.stderr.write(f"Warning: {warning}\n")

    @staticmethod
    def omit_warning() -> None:
        """Do not print that warning in the running command, whose own output has the same text."""
        if notice := ClusterNotice.current():
            notice._may_warn = False

    def show(self) -> None:
        """Print the line on standard error, which leaves the output for scripts as it is."""
        if self._line:
            sys.stderr.write(f"{self._line}\n")


def _is_content(value: str) -> bool:
    from kairos_sdk.system.variables import is_content  # noqa: PLC0415 - most commands never need it

    return is_content(value)
