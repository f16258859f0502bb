"""Turns the options of `kairos backup mirror` into the settings `p2p.offsite`. An omitted option keeps its value."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import click

from kairos_app.cli.offsite_access import ask_destination
from kairos_app.cli.progress import ask
from kairos_app.doctor.partial_config import SettingText, read_values
from kairos_core.yaml.verbatim import dump_line
from kairos_fleet.apply.layers import Layer, Selector, Values, merge
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite_settings import SECTION, OffsiteSettings

_PATH = tuple(SECTION.split("."))

_HIDDEN = ("access_key", "secret_key", "index_key", "cluster_file", "ca")
"""Settings whose values no plan shows. A certificate is no secret, but it would fill the screen."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Given:
    """The command's options. None means that an option was omitted. `ca` is the name of a file."""

    destination: str | None = None
    endpoint: str | None = None
    region: str | None = None
    ca: str | None = None
    keep_all: bool | None = None
    volumes: bool | None = None
    limit_mbit: int | None = None
    place: Destination | None = None
    """A destination that has its access key already, in place of the first four fields."""


@dataclass(frozen=True, slots=True)
class Setup:
    """The applied settings `p2p.offsite`, and the machines that have them. Without a copy, `destination` is ""."""

    settings: OffsiteSettings
    selector: Selector


def read_setup(layers: Sequence[Layer]) -> Setup:
    """Return the setup in the applied settings. Raises KairosError."""
    selectors = [each.selector for each in layers if (*_PATH, "destination") in each.values]
    if not selectors:
        return Setup(OffsiteSettings(), Selector())
    texts = {key[-1]: text for key, text in merge(layers).items() if key[:-1] == _PATH}
    return Setup(OffsiteSettings.checked(read_values(texts, OffsiteSettings)), selectors[-1])


def choose_place(given: Given, old: OffsiteSettings) -> Destination:
    """Return the destination. Only a bucket that the user has named needs its access key again. Raises KairosError."""
    if given.place is not None:
        return given.place
    if given.destination is None:
        if not old.destination:
            raise click.UsageError("the cluster has no outside copy yet. Name a bucket or a directory for it.")
        if (given.endpoint, given.region, given.ca) != (None, None, None):
            raise click.UsageError("--endpoint, --region and --ca need the DESTINATION too.")
        return Destination.from_settings(old)
    is_same_url = given.destination.strip().rstrip("/") == old.destination
    is_same_service = is_same_url and (given.endpoint or old.endpoint).rstrip("/") == old.endpoint
    kept = old if is_same_service else OffsiteSettings()
    region = kept.region if given.region is None else given.region
    place = ask_destination(
        given.destination, endpoint=given.endpoint or kept.endpoint, region=region, ca=given.ca or ""
    )
    return replace(place, ca=kept.ca) if given.ca is None else place


def choose_options(given: Given, old: OffsiteSettings, place: Destination, *, yes: bool) -> dict[str, Any]:
    """Return the settings that say what is copied, and how. Asks whether a new directory has room for volumes."""
    if given.volumes is not None:
        volumes = given.volumes
    elif place.url == old.destination:
        volumes = old.volumes
    else:
        volumes = place.is_bucket or yes or ask(f"Does {place} have room for all volumes too?", default=None)
    return {
        "keep_all": old.keep_all if given.keep_all is None else given.keep_all,
        "limit_mbit": old.limit_mbit if given.limit_mbit is None else given.limit_mbit,
        "volumes": volumes,
    }


def describe_options(settings: OffsiteSettings) -> str:
    """Return a line with the options that are in force. The plan of a rollout shows only those that change."""
    volumes = "Volumes are copied" if settings.volumes else "Volumes are left out"
    expiry = "nothing is deleted" if settings.keep_all else "expired backups are deleted"
    speed = f"uploads use at most {settings.limit_mbit} Mbit/s" if settings.limit_mbit else "uploads have no limit"
    return f"{volumes}, {expiry}, and {speed}."


def as_values(settings: Mapping[str, Any]) -> Values:
    """Return the keys of `p2p.offsite` as the values of a layer."""
    values = {}
    for name, value in settings.items():
        text = dump_line(value)
        shown = value if isinstance(value, str) else text
        values[(*_PATH, name)] = SettingText(text, "***" if name in _HIDDEN else shown)
    return values
