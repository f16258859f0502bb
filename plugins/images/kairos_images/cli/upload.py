"""Uploads the files of an image to the bridge, each while the next one is packed."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from kairos_app.api.client import ApiClient
from kairos_images.cli.archive import Archive, Variant
from kairos_images.cli.packing import Packer
from kairos_images.cli.scratch import scratch_directory
from kairos_sdk.blobs.store import Blob

PIECE = 4 << 20
"""Bytes of one request to the bridge."""


def upload_image(api: ApiClient, archive: Archive, variants: Sequence[Variant]) -> tuple[Blob, ...]:
    """Pack and upload these variants. Return their files, with the index first. Raises ControlError or OSError."""
    with scratch_directory() as directory, ThreadPoolExecutor(1) as pool:
        running: list[Future[None]] = []

        def wait() -> None:
            while running:
                running.pop().result()

        def start(blob: Blob) -> None:
            wait()  # so a failure ends the push early, and at most two layers use the disk
            running.append(pool.submit(_upload, api, directory / blob.digest, blob))

        files = Packer(archive, directory, start).pack(variants)
        wait()
    return files


def _upload(api: ApiClient, path: Path, blob: Blob) -> None:
    offset = 0
    data = b""  # the first answer says where to continue
    with path.open("rb") as file:
        while offset < blob.size:
            offset = file.seek(api.upload(data, "image-files", blob.digest, str(blob.size), str(offset))["offset"])
            data = file.read(PIECE)
    path.unlink()
