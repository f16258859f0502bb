"""Reads and signs the images of a cluster. Only the operator key can, so only a command decides what is kept."""

from __future__ import annotations

import itertools
import math
import time
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any

from kairos_app.api.client import ApiClient
from kairos_app.cli.signing import Order, Signer
from kairos_core import ControlError
from kairos_images import catalog
from kairos_images.catalog import PREVIOUS, Image
from kairos_images.settings import prefix

REMOVAL_TIME = 7 * 86400
"""Seconds for which the machines remember that a tag was removed. Until then, no old copy of its order brings it back.
A longer time keeps more orders on every machine."""

REMOVAL_TIME_IF_OFFLINE = 90 * 86400
"""The same while a node is offline, because that node returns with the tag."""

MAX_SHORTENED = 100
"""Earlier removals that one command signs again. More would slow down the first prune of an old cluster."""

_VALUE = "value"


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
        self._send({catalog.key(self._network, name): images})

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
        key = next(itertools.chain(same, (key for key in slots if not values.get(key))))
        wanted = {PREVIOUS: replace(image, state=PREVIOUS)}
        if values.get(key) != wanted:
            self._send({key: wanted})

    def remove(self, images: Collection[Image]) -> None:
        """Remove images from all values. One that was pushed again meanwhile stays."""
        references = _references(images)

        def is_removed(image: Image) -> bool:
            return image in images or (image.state == PREVIOUS and image.reference in references)

        changes = {}
        for key, before in self._values().items() if images else ():
            rest = {state: image for state, image in before.items() if not is_removed(image)}
            if rest != before:
                changes[key] = rest
        if changes:
            self._send(changes)

    def shorten_removals(self) -> None:
        """Let those removals expire soon that are stored without an end, or that an offline node has now received."""
        if self._has_offline_node():
            return
        signer = Signer.require(self.api, self._purpose)
        body = self._removal()
        orders = (order for key, order in signer.book.of(_VALUE).items() if key.startswith(prefix(self._network)))
        removals = (order for order in orders if not order.body.get("value"))
        lasting = [order for order in removals if order.body.get("until", math.inf) > body["until"] + REMOVAL_TIME]
        if lasting:  # with the next serial instead of the time, a simultaneous push of the tag wins
            signer.adopt(Order(_VALUE, order.subject, order.serial + 1, body) for order in lasting[:MAX_SHORTENED])

    def _values(self) -> dict[str, dict[str, Image]]:
        start = prefix(self._network)
        values = Signer.signed_values(self.api, start)
        return {start + key: {each.state: each for each in catalog.read_images([values[key]])} for key in values}

    def _send(self, changes: Mapping[str, Mapping[str, Image]]) -> None:
        """Sign values, given the images of each key by state."""
        signer = Signer.require(self.api, self._purpose)
        orders = []
        for key, images in changes.items():
            body = self._removal()
            if images:
                body = {"value": catalog.write_tag(next(iter(images.values())).name, images)}
            orders.append(signer.sign(_VALUE, key, body))
        signer.send(*orders)

    def _removal(self) -> dict[str, Any]:
        """Return the body of a removal."""
        seconds = REMOVAL_TIME_IF_OFFLINE if self._has_offline_node() else REMOVAL_TIME
        return {"value": {}, "until": int(time.time()) + seconds}

    def _has_offline_node(self) -> bool:
        nodes = (each for each in self.status["machines"] if each["kind"] == "node" and each["state"] != "removed")
        return not all(each["alive"] for each in nodes)


def _references(images: Iterable[Image]) -> set[str]:
    return {image.reference for image in images}
