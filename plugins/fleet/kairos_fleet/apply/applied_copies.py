"""Finds the copies outside the cluster in the applied settings. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from kairos_app.doctor.partial_config import read_values
from kairos_fleet.apply.layers import Layer
from kairos_fleet.definition.copies import MAX_DESTINATION, MIRROR, ExpectedCopy
from kairos_sdk.offsite_settings import SECTION
from kairos_sdk.text import clean

_PLACES = {SECTION: (*SECTION.split("."), "destination"), MIRROR: tuple(MIRROR.split("."))}


def applied_copies(layers: Sequence[Layer]) -> list[ExpectedCopy]:
    """Return the copy that each setting last asked for, with the machine if one was named. Raises ConfigError."""
    copies = []
    for setting, key in _PLACES.items():
        layer = next((each for each in reversed(layers) if key in each.values), None)
        if layer and (place := clean(read_values({"place": layer.values[key]}).get("place"), MAX_DESTINATION)):
            peer = "" if place.startswith("s3://") else next(iter(layer.selector.peers), "")
            copies.append(ExpectedCopy(setting=setting, destination=place, peer=peer))
    return copies
