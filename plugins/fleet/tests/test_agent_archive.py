"""The operator's machine verifies an archive of Kairos before a rollout starts."""

from __future__ import annotations

import gzip
import io
import tarfile
import tracemalloc
from pathlib import Path

import pytest
from kairos_fleet.agent.archive import read_archive
from kairos_fleet.files import file_digest

from kairos_sdk.errors import OperationError

ARM64 = b"\x7fELF".ljust(18, b"\0") + b"\xb7\0"


def write_archive(directory: Path, build: bytes = b"0.3.0-abc\n") -> Path:
    path = directory / "kairos-0.3.0-linux-amd64.tar.gz"
    with tarfile.open(path, "w:gz") as archive:
        for name, content in (("kairos/BUILD", build), ("kairos/libexec/python3.11", ARM64)):
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return path


def test_an_archives_cpu_architecture_is_read_from_its_content(tmp_path: Path) -> None:
    path = write_archive(tmp_path)
    (tmp_path / "SHA256SUMS").write_text(f"{'0' * 64}  other\n{file_digest(path)}  {path.name}\n")
    archive = read_archive(path, ())
    assert (archive.arch, archive.build, archive.unpacked) == ("aarch64", "0.3.0-abc", 8192)


@pytest.mark.parametrize(("checksums", "problem"), [((), "cannot verify"), (("0" * 64,), "is damaged")])
def test_an_archive_without_a_matching_checksum_is_refused(tmp_path: Path, checksums: tuple[str], problem: str) -> None:
    with pytest.raises(OperationError, match=problem):
        read_archive(write_archive(tmp_path), checksums)


def test_an_archive_with_a_path_traversal_in_its_build_name_is_refused(tmp_path: Path) -> None:
    path = write_archive(tmp_path, b"../../usr")
    with pytest.raises(OperationError, match="not an archive of Kairos"):
        read_archive(path, [file_digest(path)])


@pytest.mark.parametrize(
    ("kind", "size", "count"),
    [(tarfile.XHDTYPE, 64 << 20, 1), (tarfile.GNUTYPE_LONGNAME, 64 << 20, 1), (tarfile.GNUTYPE_LONGNAME, 0, 5000)],
)
def test_oversized_headers_are_refused_in_little_memory(tmp_path: Path, kind: bytes, size: int, count: int) -> None:
    header, path = tarfile.TarInfo("x"), write_archive(tmp_path)
    header.type, header.size = kind, size
    zeros = gzip.compress(bytes(1 << 20)) * (size >> 20)
    path.write_bytes(gzip.compress(header.tobuf(tarfile.GNU_FORMAT) * count) + zeros + path.read_bytes())
    tracemalloc.start()
    try:
        with pytest.raises(OperationError, match="not an archive of Kairos"):
            read_archive(path, [file_digest(path)])
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()


def test_a_truncated_archive_is_refused(tmp_path: Path) -> None:
    path = write_archive(tmp_path)
    path.write_bytes(path.read_bytes()[:60])
    with pytest.raises(OperationError, match="not an archive of Kairos"):
        read_archive(path, [file_digest(path)])
