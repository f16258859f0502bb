"""Turns an archive's image into the files that nodes serve. The same layer always gives the same file."""

from __future__ import annotations

import hashlib
import json
import os
import zlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import IO, Any, NamedTuple

from kairos_images.catalog import INDEX, MANIFEST
from kairos_images.cli.archive import Archive, Variant, check_digest
from kairos_images.cli.spool import GZIP_MAGIC, ZSTD_MAGIC
from kairos_sdk.blobs.store import Blob

BLOCK = 1 << 20
"""Bytes that are compressed together. A change gives every layer a new digest."""

SAMPLE = 1 << 13
"""Bytes of a block that are compressed first, as a trial. A change may give layers a new digest too."""

_GZIP_HEADER = GZIP_MAGIC + b"\x08\0\0\0\0\0\0\xff"  # without a time or an operating system
_TYPE = "application/vnd.oci.image."


class _Layer(NamedTuple):
    descriptor: dict[str, Any]
    digest: str  # of the file in the archive
    is_plain: bool


class Packer:
    """Writes files into a directory, each under its SHA-256, and calls `on_file` as soon as one is complete."""

    def __init__(self, archive: Archive, directory: Path, on_file: Callable[[Blob], object] = lambda _: None) -> None:
        self._archive = archive
        self._directory = directory
        self._on_file = on_file
        self._files: list[Blob] = []
        self._layers: dict[str, _Layer] = {}  # by path, so that a layer is read once however often it is named

    def pack(self, variants: Sequence[Variant]) -> tuple[Blob, ...]:
        """Write an index of these variants, and all that it needs. Return the files, with the index first."""
        manifests = []
        for variant in variants:
            config = self._add(f"{_TYPE}config.v1+json", [variant.config])
            layers = [self._add_layer(path, diff_id) for path, diff_id in variant.layers]
            manifests.append({**self._add_json(MANIFEST, config=config, layers=layers), "platform": variant.platform})
        self._add_json(INDEX, manifests=manifests)
        return tuple(dict.fromkeys(reversed(self._files)))

    def _add_layer(self, path: str, diff_id: str) -> dict[str, Any]:
        target = self._archive.resolve(path)
        if target not in self._layers:
            with self._archive.open(target) as file:
                self._layers[target] = self._write_layer(file)
        layer = self._layers[target]
        check_digest(path, layer.digest)
        if layer.is_plain and diff_id != f"sha256:{layer.digest}":
            raise ValueError(f"{path!r} is damaged")
        return layer.descriptor

    def _write_layer(self, file: IO[bytes]) -> _Layer:
        digest = hashlib.sha256()
        start = file.read(4)
        file.seek(0)

        def blocks() -> Iterator[bytes]:
            for block in iter(partial(file.read, BLOCK), b""):
                digest.update(block)
                yield block

        is_plain = not start.startswith((GZIP_MAGIC, ZSTD_MAGIC))
        method = "zstd" if start == ZSTD_MAGIC else "gzip"
        descriptor = self._add(f"{_TYPE}layer.v1.tar+{method}", compress(blocks()) if is_plain else blocks())
        return _Layer(descriptor, digest.hexdigest(), is_plain)

    def _add_json(self, media: str, **fields: object) -> dict[str, Any]:
        return self._add(media, [json.dumps({"schemaVersion": 2, "mediaType": media, **fields}).encode()])

    def _add(self, media: str, pieces: Iterable[bytes]) -> dict[str, Any]:
        draft = self._directory / "draft"
        digest = hashlib.sha256()
        with draft.open("wb") as file:
            for piece in pieces:
                digest.update(piece)
                file.write(piece)
            blob = Blob(digest.hexdigest(), file.tell())
        if blob not in self._files:  # Windows cannot replace a file while it is being uploaded
            draft.replace(self._directory / blob.digest)
            self._on_file(blob)
        self._files.append(blob)
        return {"mediaType": media, "digest": f"sha256:{blob.digest}", "size": blob.size}


def compress(blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield one gzip stream (RFC 1952). Its blocks are independent, so all CPUs work on it, with the same result."""
    workers = os.cpu_count() or 1
    pending = deque[Future[bytes]]()
    checksum = size = 0
    yield _GZIP_HEADER
    with ThreadPoolExecutor(workers) as pool:
        for block in blocks:
            pending.append(pool.submit(_deflate, block))
            checksum = zlib.crc32(block, checksum)
            size = size + len(block)
            if len(pending) > 2 * workers:
                yield pending.popleft().result()
        yield from (each.result() for each in pending)
    yield zlib.compress(b"", wbits=-15) + checksum.to_bytes(4, "little") + (size % 2**32).to_bytes(4, "little")


def _deflate(block: bytes) -> bytes:
    """Compress a block at the fastest level. Data that is compressed already would be slowest, and is only stored."""
    sample = b"".join(block[start : start + SAMPLE // 4] for start in range(0, len(block), BLOCK // 4))
    compressor = zlib.compressobj(1 if len(zlib.compress(sample, 1)) < 0.95 * len(sample) else 0, wbits=-15)
    return compressor.compress(block) + compressor.flush(zlib.Z_SYNC_FLUSH)
