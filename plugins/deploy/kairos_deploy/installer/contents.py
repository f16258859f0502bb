"""The format of an installer. Only the Kairos inside a file reads it, so the format may change with any release."""

import hashlib
import io
import json
import tarfile
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from importlib.resources import files
from pathlib import Path

DAY = 86400.0

START_DAYS = 7
"""Days for which the machines of a new installer may start the cluster. Afterwards they only join it: a machine that
cannot reach the cluster has no other way to tell that it exists. A lower value hurries the first installation."""

_CLUSTER = "cluster.json"
_UNCHECKED_LINES = 6
"""The lines of header.sh up to the one with the checksum."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """The contents of an installer, besides Kairos. Times are Unix times on the laptop."""

    config: str = field(repr=False)
    written: float
    may_start_until: float  # 0 if the machines only join

    def may_start(self, unix_now: float) -> bool:
        """Return True if a machine with this clock may start the cluster."""
        return not self.is_from_the_future(unix_now) and unix_now < self.may_start_until

    def is_from_the_future(self, unix_now: float) -> bool:
        """Return True if a machine's clock is so far behind that it says nothing about the installer's age."""
        return unix_now < self.written - DAY


def pack_installer(cluster: Cluster, archives: Mapping[str, Path]) -> bytes:
    """Return an installer with an archive of Kairos for each architecture. Raises OSError."""
    members = {_CLUSTER: json.dumps(asdict(cluster)).encode()}
    members |= {f"{arch}.tar.gz": path.read_bytes() for arch, path in archives.items()}
    payload = io.BytesIO()
    with tarfile.open(fileobj=payload, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for name, content in members.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    lines = _header()
    checked = "".join(lines[_UNCHECKED_LINES:]).replace("@ARCHIVE_LINE@", str(len(lines) + 1)).encode()
    checked += payload.getvalue()
    return "".join(lines[:_UNCHECKED_LINES]).replace("@SHA256@", hashlib.sha256(checked).hexdigest()).encode() + checked


def read_cluster(installer: Path) -> Cluster:
    """Read an installer whose script has verified it. Raises OSError."""
    with installer.open("rb") as stream:
        for _ in _header():
            stream.readline()
        with tarfile.open(fileobj=stream, mode="r:") as tar:
            member = tar.extractfile(_CLUSTER)
            assert member is not None
            return Cluster(**json.load(member))


def _header() -> list[str]:
    return files(__package__).joinpath("header.sh").read_text("utf-8").splitlines(keepends=True)
