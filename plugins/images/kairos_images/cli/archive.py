"""Reads an archive or an OCI directory of images, without extracting it.

Sources: OCI Image Format, "Image Layout"; Docker Image Specification v1.3, "Combined Image JSON + Filesystem Changeset
Format".
"""

from __future__ import annotations

import hashlib
import json
import posixpath
import re
import tarfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

from kairos_core import ControlError
from kairos_images.catalog import parse_name
from kairos_images.cli.spool import seekable
from kairos_sdk.host.tar_reader import TarLimits, open_tar
from kairos_sdk.text import clean

LIMITS = TarLimits(size=256 * 10**9, entries=20_000)
"""Several of the largest images for machine learning, and 5,000 layers in Docker's old format."""

MAX_JSON = 4 << 20
"""Bytes of an index, a manifest or a configuration, as in registries."""

JSON_BUDGET = 32 << 20
"""Bytes of all those that are read. An image has about 20 kB for each CPU."""

ITEM_COST = 512
"""Bytes that each of them and each layer takes from the budget in addition, so that it also limits their number."""

MAX_NAMES = 10_000
"""Images in an archive, counted once for each name."""

MAX_LINKS = 8
"""Links in a row. Docker uses one for a layer that an image has twice."""

_LAYOUT_FILE = re.compile(r"index\.json|blobs/sha256/[0-9a-f]{64}")
_TAG = re.compile(r"\w[\w.-]{0,127}", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class Variant:
    """An image for one platform. `layers` has the path of each layer, and its digest before compression."""

    platform: Mapping[str, str]
    config: bytes
    layers: tuple[tuple[str, str], ...]


class _TarFiles:
    """The files in a tar file. Links lead only to its other files."""

    def __init__(self, tar: tarfile.TarFile) -> None:
        self._tar = tar
        self._members = {posixpath.normpath(each.name): each for each in tar}

    def find(self, path: str) -> str | None:
        for _ in range(MAX_LINKS):
            path = posixpath.normpath(path)
            member = self._members.get(path)
            if member is None or not (member.issym() or member.islnk()):
                return path if member and member.isfile() else None
            path = posixpath.join(posixpath.dirname(path) if member.issym() else "", member.linkname)
        return None

    def open(self, path: str) -> IO[bytes]:
        file = self._tar.extractfile(self._members[path])
        assert file is not None
        return file


class _LayoutFiles:
    """The files in an OCI directory. Bazel's are links to elsewhere, which is safe, since each digest is checked."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def find(self, path: str) -> str | None:
        file = self._directory / path
        is_found = _LAYOUT_FILE.fullmatch(path) and file.is_file() and file.stat().st_size <= LIMITS.size
        return path if is_found else None

    def open(self, path: str) -> IO[bytes]:
        return (self._directory / path).open("rb")


class Archive:
    """An open archive. Use it within `open_archive`, which explains all failures."""

    def __init__(self, files: _TarFiles | _LayoutFiles) -> None:
        self._files = files
        self._budget = JSON_BUDGET

    def images(self) -> dict[str, list[Variant]]:
        """Return the variants of each image, by its NAME:TAG. That is ":TAG" or empty if it has no valid name."""
        found: dict[str, list[Variant]] = {}
        listed = self._oci_images() if self._files.find("index.json") else self._docker_images()
        for count, (name, variants) in enumerate(listed):
            if count == MAX_NAMES:
                raise ValueError(f"it has more than {MAX_NAMES} images")
            found.setdefault(name, []).extend(variants)
        return {name: variants for name, variants in found.items() if variants}

    def resolve(self, path: str) -> str:
        """Return the path of a file after following links."""
        if (target := self._files.find(path)) is None:
            raise ValueError(f"it has no file {path!r}")
        return target

    def open(self, path: str) -> IO[bytes]:
        """Open a file of the archive."""
        return self._files.open(self.resolve(path))

    def _oci_images(self) -> Iterator[tuple[str, list[Variant]]]:
        for entry in self._json("index.json")["manifests"]:
            notes = entry.get("annotations") or {}
            name = notes.get("io.containerd.image.name") or notes.get("org.opencontainers.image.ref.name")
            yield _valid_name(name), list(self._variants(_path(entry), set()))

    def _docker_images(self) -> Iterator[tuple[str, list[Variant]]]:
        if not self._files.find("manifest.json"):
            raise ValueError("it has neither index.json nor manifest.json")
        for entry in self._json("manifest.json"):
            variant = self._variant(entry["Config"], entry["Layers"])
            for name in entry.get("RepoTags") or [""]:
                yield _valid_name(name), [variant]

    def _variants(self, path: str, seen: set[str]) -> Iterator[Variant]:
        if path in seen or not self._files.find(path):  # Docker lists platforms that it has not pulled
            return
        seen.add(path)
        document = self._json(path)
        if "manifests" in document:
            for entry in document["manifests"]:
                yield from self._variants(_path(entry), seen)
            return
        config, *layers = map(_path, (document["config"], *document["layers"]))
        is_image = all(".tar" in layer["mediaType"] for layer in document["layers"])  # and not an attestation
        is_listed = len(seen) > 1  # of another platform, Docker may have the manifest without the layers
        if is_image and all(map(self._files.find, (config, *layers) if is_listed else (config,))):
            yield self._variant(config, layers)

    def _variant(self, path: str, layers: list[str]) -> Variant:
        config = self._read(path)
        document = json.loads(config)
        platform = {name: str(document[name]) for name in ("os", "architecture")}
        if document.get("variant"):
            platform["variant"] = str(document["variant"])
        pairs = zip(layers, document["rootfs"]["diff_ids"], strict=True)
        self._spend(len(layers) * ITEM_COST)
        return Variant(platform=platform, config=config, layers=tuple((str(a), str(b)) for a, b in pairs))

    def _read(self, path: str) -> bytes:
        with self.open(path) as file:
            data = file.read(MAX_JSON + 1)
        if len(data) > MAX_JSON:
            raise ValueError(f"{path!r} is too large")
        self._spend(len(data) + ITEM_COST)
        check_digest(path, hashlib.sha256(data).hexdigest())
        return data

    def _spend(self, cost: int) -> None:
        self._budget -= cost
        if self._budget < 0:
            raise ValueError("its manifests are too many or too large")

    def _json(self, path: str) -> Any:
        return json.loads(self._read(path))


def check_digest(path: str, digest: str) -> None:
    """Raise ValueError if a file is named after another SHA-256 than its own."""
    if path.startswith("blobs/sha256/") and posixpath.basename(path) != digest:
        raise ValueError(f"{path!r} is damaged")


@contextmanager
def open_archive(content: IO[bytes] | Path, label: str) -> Iterator[Archive]:
    """Open an OCI directory, or a tar file, which may be compressed or a pipe.

    Raises OSError, and ControlError also for faults that the block finds.
    """
    advice = "Create it with `docker save` or `podman save`"
    try:
        with ExitStack() as stack:
            if isinstance(content, Path):
                yield Archive(_LayoutFiles(content))
            else:
                file = stack.enter_context(seekable(content))
                yield Archive(_TarFiles(stack.enter_context(open_tar(file, LIMITS))))
    except (tarfile.TarError, ValueError) as error:
        raise ControlError(f"{label} is not a valid archive of an image: {clean(str(error), 200)}. {advice}") from None
    except LookupError, TypeError, AttributeError, RecursionError:
        raise ControlError(f"{label} is not a valid archive of an image: a manifest is malformed. {advice}") from None


def _path(descriptor: Mapping[str, Any]) -> str:
    return "blobs/" + str(descriptor["digest"]).replace(":", "/")


def _valid_name(name: object) -> str:
    if not isinstance(name, str):
        return ""
    if _TAG.fullmatch(name):  # as skopeo and BuildKit write it
        return f":{name}"
    with suppress(ControlError):
        return parse_name(name)
    return ""
