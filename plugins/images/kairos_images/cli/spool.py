"""Makes a pipe or a compressed file seekable, by copying it to disk as far as it is read."""

from __future__ import annotations

import bz2
import codecs
import gzip
import io
import lzma
import tarfile
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from contextlib import ExitStack, contextmanager
from typing import IO, Any

from kairos_core import ControlError
from kairos_images.cli.scratch import scratch_directory

GZIP_MAGIC = b"\x1f\x8b"
ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"

ANY_RATIO = 4 << 30
"""Bytes that a compressed file of any size may hold. An image may have large files of zeros."""

MAX_RATIO = 100
"""Further bytes for each compressed byte. Ordinary images have about 3."""

PIECE = 1 << 20
"""Bytes that are copied at once. Also more than the padding after the last entry of a tar file."""

_DECOMPRESSORS: dict[bytes, Callable[[Any], Any]] = {
    GZIP_MAGIC: gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ\0": lzma.open,
    ZSTD_MAGIC: zstd.open,
}
_HEAD = max(map(len, _DECOMPRESSORS))


@contextmanager
def seekable(file: IO[bytes]) -> Iterator[IO[bytes] | Spool]:
    """Provide the uncompressed content of a file. Raises ControlError or OSError."""
    is_at_start = file.seekable() and file.tell() == 0
    head = file.read(_HEAD)
    if head.startswith(codecs.BOM_UTF16_LE):
        raise ControlError(
            "the archive is UTF-16 text, as `>` in Windows PowerShell writes it, and cannot be repaired. Push the "
            "image by its name, or save it with: docker save --output FILE"
        )
    if is_at_start and not head.startswith(tuple(_DECOMPRESSORS)):
        file.seek(0)
        yield file
        return
    with ExitStack() as stack:
        directory = stack.enter_context(scratch_directory())
        source = _Input(head, file)
        content = stack.enter_context(_decompressed(head, source))
        copy = stack.enter_context((directory / "archive").open("w+b"))
        yield Spool(content, copy, lambda: ANY_RATIO + MAX_RATIO * source.count)


class Spool(io.IOBase):
    """Reads `content` once into `copy`. Raises ReadError if it is damaged, or longer than `limit` allows by then."""

    def __init__(self, content: IO[bytes], copy: IO[bytes], limit: Callable[[], int]) -> None:
        self._content = content
        self._copy = copy
        self._limit = limit
        self._size = 0
        self._position = 0

    def seekable(self) -> bool:
        return True

    def seek(self, position: int, _: int = 0, /) -> int:
        self._position = position
        return position

    def tell(self) -> int:
        return self._position

    def read(self, size: int) -> bytes:  # type: ignore[override]  # it must never read all
        # Reading ahead takes the end of a pipe too, so its writer does not fail with SIGPIPE.
        while self._size < self._position + size + PIECE and (piece := self._next_piece()):
            self._copy.seek(self._size)
            self._size += self._copy.write(piece)
        self._copy.seek(self._position)
        data = self._copy.read(size)
        self._position += len(data)
        return data

    def _next_piece(self) -> bytes:
        if self._size > self._limit():
            raise tarfile.ReadError(f"it expands to more than {MAX_RATIO} times its size. Decompress it first")
        try:
            return self._content.read(PIECE)
        except (
            OSError,
            EOFError,
            MemoryError,
            zlib.error,
            lzma.LZMAError,
            zstd.ZstdError,
        ) as error:  # xz states its need for memory
            raise tarfile.ReadError(f"cannot read it to its end ({error or 'out of memory'})") from None


class _Input(io.RawIOBase):
    """A file whose first bytes have been read already. `count` is the number of bytes that it has returned."""

    def __init__(self, head: bytes, rest: IO[bytes]) -> None:
        self._head = io.BytesIO(head)
        self._rest = rest
        self.count = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._head.read(len(buffer)) or self._rest.read(len(buffer))
        buffer[: len(data)] = data
        self.count += len(data)
        return len(data)


@contextmanager
def _decompressed(head: bytes, source: _Input) -> Iterator[IO[bytes]]:
    with ExitStack() as stack:
        content: IO[bytes] = stack.enter_context(io.BufferedReader(source))
        for magic, decompress in _DECOMPRESSORS.items():
            if head.startswith(magic):
                content = stack.enter_context(decompress(content))
        yield content
