"""Keeps the further container images in the directory of `kairos fetch`. Calls block."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

import click

from kairos_deploy.container_images import MissingImageError, OtherCpuError, archive_name, save_image
from kairos_deploy.fetched_directory import DirectoryWriter
from kairos_sdk.engine.release_directory import Summary


def without_deleted_images(writer: DirectoryWriter, earlier: Summary, wanted: Collection[str]) -> Summary:
    """Forget the images whose files the user has deleted, except the `wanted` ones."""
    kept = []
    for image in earlier.images:
        if image in wanted or any((writer.path / _name_of(image, arch)).exists() for arch in earlier.architectures):
            kept.append(image)
        else:
            click.echo(f"Leaving out {image}, whose file was deleted. To get it again, add: --image {image}", err=True)
    return replace(earlier, images=tuple(kept))


class ImageFetcher:
    """The images of one run. `earlier` is the directory's summary before it. Methods raise KairosError."""

    def __init__(
        self, writer: DirectoryWriter, earlier: Summary | None, architectures: Collection[str], scratch: Path
    ) -> None:
        self._writer = writer
        self._earlier_images = earlier.images if earlier else ()
        self._earlier_architectures = earlier.architectures if earlier else ()
        self._architectures = architectures
        self._scratch = scratch
        self._continues = not writer.is_complete

    def has(self, image: str) -> bool:
        """Return True if the directory has an image for some CPU."""
        return any(self._writer.is_intact(_name_of(image, arch)) for arch in self._architectures)

    def renew(self, image: str) -> None:
        """Download an image that the user has named, because its tag may have moved.

        A run that continues another one keeps the new images that this has saved.
        """
        self.add(image, replaces=image in self._earlier_images or not self._continues)

    def add(self, image: str, *, replaces: bool = False) -> None:
        """Save an image for each CPU for which it exists. Raises MissingImageError unless there is one."""
        lacking = {}
        for arch in self._architectures:
            if replaces or not self._writer.is_intact(_name_of(image, arch)):
                try:
                    self._save(image, arch)
                except OtherCpuError as error:
                    lacking[arch] = error
        if len(lacking) == len(self._architectures):
            raise next(iter(lacking.values()))
        for arch in lacking:
            is_kept = self._writer.is_intact(_name_of(image, arch))
            effect = "keep its earlier build" if is_kept else "cannot run it"
            click.echo(f"Warning: {image} does not exist for {arch}, so such machines {effect}.", err=True)

    def repair(self, image: str) -> None:
        """Get an earlier image for a new CPU, or in place of a damaged or missing file. A failure is only a warning."""
        writer = self._writer
        for arch in self._architectures:
            name = _name_of(image, arch)
            is_expected = arch not in self._earlier_architectures or name in writer.listed
            if (is_expected or (writer.path / name).exists()) and not writer.is_intact(name):
                try:
                    self._save(image, arch)
                except MissingImageError as error:
                    click.echo(f"Warning: {error} The directory lacks it. To try again, add: --image {image}", err=True)

    def _save(self, image: str, arch: str) -> None:
        saved = save_image(image, arch, self._scratch)
        self._writer.add(_name_of(image, arch), saved)
        saved.unlink()


def _name_of(image: str, arch: str) -> str:
    return f"{arch}/{archive_name(image)}"
