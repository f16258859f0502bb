"""The names of images, and the signed value of a tag. No I/O.

    images/CLUSTER/NAME   {"name": "shop:1", STATE: {"time", "source", "architectures", "files"}, …}

CLUSTER and NAME are hashes, because a key has at most 128 characters. One value has all states of a tag, so that a push
changes them at once. It lists every file, so that a node never parses a manifest. The outside copy gets those
files, because the field has the format of `Signer.set_value`.

Each still earlier image has a value of its own, an *extra slot*, with only the state "previous". So any number of them
fit. Slots are reused.

The value of a removed tag is empty, and its order expires. A deleted value would leave an order for ever.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from kairos_core import ControlError, PeerId, ProtocolError
from kairos_images.settings import PORT, prefix
from kairos_sdk.blobs.store import Blob

REGISTRY = f"localhost:{PORT}"

INCOMPLETE = "incomplete"
CURRENT = "current"
PREVIOUS = "previous"
STATES = (INCOMPLETE, CURRENT, PREVIOUS)
"""An image is incomplete until nodes hold it. Then the tag names it, and earlier ones stay available by digest."""

MAX_FILES = 120
"""Files of an image. Three such images fit into a signed value."""

INDEX = "application/vnd.oci.image.index.v1+json"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"

_PART = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"  # OCI Distribution Specification, "Pulling manifests"
_NAME = re.compile(rf"{_PART}(?:/{_PART})*(?P<tag>:\w[\w.-]{{0,127}})?", re.ASCII)
_HOST = re.compile(r"^(?:localhost|[^/]*[.:][^/]*)/(?:library/)?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Image:
    """One version of a tag. The first of its `files` is its index. `source` is the member that got the upload."""

    name: str
    state: str
    time: int
    source: PeerId
    architectures: tuple[str, ...]
    files: tuple[Blob, ...]

    @property
    def digest(self) -> str:
        return f"sha256:{self.files[0].digest}"

    @property
    def repository(self) -> str:
        return self.name.partition(":")[0]

    @property
    def id(self) -> str:
        return self.files[0].digest[:12]

    @property
    def push_id(self) -> str:
        """Differs between two pushes of the same image."""
        return f"{self.id}-{self.time}"

    @property
    def reference(self) -> str:
        return f"{REGISTRY}/{self.name}@{self.digest}"


class Reference(NamedTuple):
    """How a container names a pushed image. It has a tag or a digest, or both."""

    repository: str
    tag: str
    digest: str

    @property
    def name(self) -> str:
        return f"{self.repository}:{self.tag}"


def parse_reference(text: str) -> Reference | None:
    """Return the parts of a container's image, or None if it is in another registry."""
    host, _, path = text.partition("/")
    if host not in (REGISTRY, f"127.0.0.1:{PORT}"):
        return None
    name, _, digest = path.partition("@")
    repository, _, tag = name.partition(":")
    return Reference(repository, tag if tag or digest else "latest", digest)


def parse_name(text: str) -> str:
    """Return NAME:TAG for an image's name as Docker or Podman write it, without its registry. Raises ControlError."""
    match = _NAME.fullmatch(_HOST.sub("", text)) if len(text) <= 200 else None
    if match is None:
        advice = ". Use lower case" if _NAME.fullmatch(_HOST.sub("", text.lower())) and len(text) <= 200 else ""
        raise ControlError(f"{text!r} is not a valid name of an image (example: shop/app:2){advice}")
    return match[0] if match["tag"] else f"{match[0]}:latest"


def key(network_id: str, name: str, slot: int = 0) -> str:
    """Return the key of a tag's signed value, or of one of its extra slots, which count from 1."""
    text = f"{name} {slot}" if slot else name
    return prefix(network_id) + hashlib.sha256(text.encode()).hexdigest()[:24]


def write_tag(name: str, images: Mapping[str, Image]) -> dict[str, Any] | None:
    """Return the signed value for a tag's images by state, or None without images."""
    versions = {
        state: {
            "time": image.time,
            "source": str(image.source),
            "architectures": list(image.architectures),
            "files": [[bytes.fromhex(blob.digest), blob.size] for blob in image.files],
        }
        for state, image in images.items()
    }
    return {"name": name, **versions} if versions else None


def read_images(values: Iterable[Any]) -> list[Image]:
    """Return the images in signed values, sorted by name, state and age. Skips those in an unknown format."""
    images = []
    for value in values:
        for state in STATES:
            with suppress(LookupError, TypeError, ValueError, AttributeError, OverflowError, ProtocolError):
                version = value[state]
                image = Image(
                    name=str(value["name"]),
                    state=state,
                    time=int(version["time"]),
                    source=PeerId.parse(version["source"]),
                    architectures=tuple(map(str, version["architectures"])),
                    files=tuple(Blob(digest.hex(), size) for digest, size in version["files"]),
                )
                images += [image] if image.files else []
    return sorted(images, key=lambda image: (image.name, STATES.index(image.state), -image.time))


def distinct(images: Iterable[Image]) -> list[Image]:
    """Return the first of each complete image. One can be in a tag's value and in an extra slot at the same time."""
    first: dict[tuple[str, bool], Image] = {}
    for image in images:
        first.setdefault((image.reference, image.state == INCOMPLETE), image)
    return list(first.values())
