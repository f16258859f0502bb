"""Reads tar files from any source within limits, which `tarfile` alone does not have."""

from __future__ import annotations

import io
import tarfile
from dataclasses import dataclass
from typing import IO, Any, NoReturn, cast

from kairos_sdk.text import format_size

MAX_EXTENSION = 8192
"""Bytes of a long name or of a pax header: twice the longest path of Linux."""

USUAL_EXTENSION = 256
"""Bytes of such headers for an average entry. Older versions of `tarfile` parse one in quadratic time."""

MAX_EXTENSIONS = 4
"""Such headers before one entry. Each is one level of recursion."""

MAX_GLOBAL_FIELDS = 16
"""Fields of global pax headers. `tarfile` copies them into each entry."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TarLimits:
    """The most bytes that a tar file may have after decompression, and the most entries."""

    size: int
    entries: int


def open_tar(file: IO[bytes] | io.IOBase, limits: TarLimits) -> tarfile.TarFile:
    """Open an uncompressed tar file, or a file of `gzip.open`. Listing its entries only seeks forward.

    This and the methods of the result raise TarError if the file is malformed, is over a limit, or has a sparse entry.
    Errors of `file` pass through.
    """
    return _BoundedTar(cast("IO[bytes]", file), limits)


class _BoundedTar(tarfile.TarFile):
    def __init__(self, file: IO[bytes], limits: TarLimits) -> None:
        self._limits = limits
        self._entries = 0
        self._extensions = 0  # since the last entry
        self._parsing_budget = limits.entries * USUAL_EXTENSION**2 + MAX_EXTENSION**2
        super().__init__(fileobj=file, tarinfo=_BoundedEntry)

    def check_extension(self, size: int) -> None:
        self._extensions += 1
        self._parsing_budget -= size**2
        if not 0 <= size <= MAX_EXTENSION or self._extensions > MAX_EXTENSIONS or self._parsing_budget < 0:
            raise tarfile.ReadError("its headers are too large")

    def count_entry(self) -> None:
        self._extensions = 0
        self._entries += 1
        if self._entries > self._limits.entries:
            raise tarfile.ReadError(f"it has more than {self._limits.entries} entries")
        if len(self.pax_headers or ()) > MAX_GLOBAL_FIELDS:
            raise tarfile.ReadError("its headers are too large")

    def check_size(self, entry: tarfile.TarInfo) -> None:
        if entry.size < 0:
            raise tarfile.ReadError("an entry has a negative size")
        if entry.offset_data + entry.size > self._limits.size:
            raise tarfile.ReadError(f"it is larger than {format_size(self._limits.size)}")


class _BoundedEntry(tarfile.TarInfo):
    """A header that is checked before `tarfile` reads what follows it, which it would do at any size."""

    def _proc_member(self, tar: _BoundedTar) -> tarfile.TarInfo:  # the method that tarfile provides for subclasses
        if self.type in _EXTENSIONS:
            tar.check_extension(self.size)
        else:
            tar.count_entry()
            tar.check_size(self)
        try:
            entry: tarfile.TarInfo = super()._proc_member(tar)  # type: ignore[misc]
        except ValueError, tarfile.InvalidHeaderError:  # type: ignore[attr-defined]
            # `tarfile` would take the second for the end of the file.
            raise tarfile.ReadError("a header is malformed") from None
        tar.check_size(entry)  # a pax header may have replaced the size
        return entry

    def _refuse_sparse(self, *_: Any) -> NoReturn:
        """A sparse entry can have any size, and a map of any length."""
        raise tarfile.ReadError("it has a sparse file")

    _proc_sparse = _refuse_sparse
    _proc_gnusparse_00 = _refuse_sparse
    _proc_gnusparse_01 = _refuse_sparse
    _proc_gnusparse_10 = _refuse_sparse


_EXTENSIONS = (
    tarfile.GNUTYPE_LONGNAME,
    tarfile.GNUTYPE_LONGLINK,
    tarfile.XHDTYPE,
    tarfile.XGLTYPE,
    tarfile.SOLARIS_XHDTYPE,
)
