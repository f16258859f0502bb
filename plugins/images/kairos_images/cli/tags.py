"""Reads and signs the images of a cluster. Only the operator key can, so only a command decides what is kept."""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from kairos_app.api.client import ApiClient
from kairos_app.cli.signing import Signer
from kairos_core import ControlError
from kairos_images import catalog
from kairos_images.catalog import PREVIOUS, Image
from kairos_images.settings import prefix


class Tags:
    """The signed values of one cluster. `purpose` is for errors. All methods raise KairosError."""

    def __init__(self, api: ApiClient, purpose: str) -> None:
        self.api = api
        Signer.require(api, purpose).require_contact()
        self.status = api.status()
        self._purpose = purpose
        self._network = self.status["network_id"]

    def nodes(self) -> dict[str, str]:
        """Return the CPU of each node, by name."""
        machines = (each for each in self.status["machines"] if each["kind"] == "node" and each["state"] != "removed")
        nodes = {each["name"]: each["arch"] for each in machines if each["arch"]}  # unknown after a day offline
        if not nodes:
            raise ControlError("no node of the cluster is known yet. See: kairos status")
        return nodes

    def images(self) -> list[Image]:
        """Return all images, also those in extra slots."""
        values = Signer.signed_values(self.api, prefix(self._network))
        return catalog.distinct(catalog.read_images(values.values()))

    def read(self, name: str) -> dict[str, Image]:
        """Return the images in a tag's own value, by state."""
        return self._values().get(catalog.key(self._network, name), {})

    def write(self, name: str, images: Mapping[str, Image]) -> None:
        """Replace a tag's own value."""
        self._sign(catalog.key(self._network, name), name, images)

    def in_extra_slots(self) -> list[Image]:
        """Return the images that only an extra slot has."""
        own = set()
        extra = []
        for key, images in self._values().items():
            for image in images.values():
                if key == catalog.key(self._network, image.name):
                    own.add(image.reference)
                else:
                    extra.append(image)
        return [image for image in extra if image.reference not in own]

    def keep(self, image: Image) -> None:
        """Put an image into an extra slot, so that it stays when the tag's own value has no room for it."""
        values = self._values()
        own = catalog.key(self._network, image.name)
        same = (key for key, images in values.items() if key != own and image.reference in _references(images.values()))
        slots = (catalog.key(self._network, image.name, slot) for slot in itertools.count(1))
        key = next(itertools.chain(same, (key for key in slots if key not in values)))
        wanted = {PREVIOUS: replace(image, state=PREVIOUS)}
        if values.get(key) != wanted:
            self._sign(key, image.name, wanted)

    def remove(self, images: Collection[Image]) -> None:
        """Remove images from all values. One that was pushed again meanwhile stays."""
        references = _references(images)

        def is_removed(image: Image) -> bool:
            return image in images or (image.state == PREVIOUS and image.reference in references)

        for key, before in self._values().items():
            rest = {state: image for state, image in before.items() if not is_removed(image)}
            if rest != before:
                self._sign(key, next(iter(before.values())).name, rest)

    def _values(self) -> dict[str, dict[str, Image]]:
        start = prefix(self._network)
        values = Signer.signed_values(self.api, start)
        return {start + key: {each.state: each for each in catalog.read_images([values[key]])} for key in values}

    def _sign(self, key: str, name: str, images: Mapping[str, Image]) -> None:
        Signer.require(self.api, self._purpose).set_value(key, catalog.write_tag(name, images))


def _references(images: Iterable[Image]) -> set[str]:
    return {image.reference for image in images}
