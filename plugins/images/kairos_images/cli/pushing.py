"""The steps of a push: upload an image, wait for its holders, move the tag, and remove unused images."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from kairos_app.api.client import ApiClient
from kairos_app.cli.progress import Progress
from kairos_core import ControlError, KairosError, PeerId
from kairos_images.catalog import CURRENT, INCOMPLETE, PREVIOUS, Image
from kairos_images.cli.archive import open_archive
from kairos_images.cli.sources import Source, choose_image, choose_variants, open_source
from kairos_images.cli.tags import Tags
from kairos_images.cli.terminal import say
from kairos_images.cli.unused_images import expired, find_users, unused
from kairos_images.cli.upload import upload_image
from kairos_images.placement import COPIES
from kairos_images.uses import Users
from kairos_sdk.errors import disk_errors
from kairos_sdk.text import format_size
from kairos_sdk.transfers.meter import WAITING
from kairos_sdk.transfers.retry import StallTimer
from kairos_sdk.transfers.watch import TransferWatch

FIRST_SIGN = 60.0
"""Seconds in which a node must start to copy an image."""

_INCOMPLETE = "is not complete yet, and its tag is unchanged. To continue, push again"


def upload(tags: Tags, source: Source, name: str | None, *, partial: bool) -> Image:
    """Copy an image to the bridge, and return it unsigned. Raises KairosError."""
    say(*source.notes, f"Reading {source.description}.")
    if name is None and source.stored:
        name = source.stored.name
    label = source.description
    with disk_errors(f"read {label}"), open_source(source) as content, open_archive(content, label) as archive:
        name, variants = choose_image(archive.images(), name)
        variants = choose_variants(variants, tags.nodes(), partial=partial)
        with suppress(KairosError):  # makes room. It is tried again after the push, and a failure is reported then
            if expired(tags):
                remove_expired(tags, find_users(tags))
        files = upload_image(tags.api, archive, variants)
    cpus = tuple(each.platform["architecture"] for each in variants)
    me = PeerId.parse(tags.status["me"]["peer"])
    return Image(name=name, state=INCOMPLETE, time=int(time.time()), source=me, architectures=cpus, files=files)


def publish(tags: Tags, image: Image, wait: float, *, extends: bool = False) -> bool:
    """Have nodes store an uploaded image, and give it its tag. Return True if that has moved. Raises KairosError.

    With `extends`, the time limit `wait` starts again whenever more bytes have arrived.
    """
    name = image.name
    versions = tags.read(name)
    # A node deletes an image as soon as no value has it. So it must get the extra slot well before the new tag.
    _keep_displaced(tags, versions, image)
    tags.write(name, {**versions, INCOMPLETE: image})
    row = _wait_for_holders(tags.api, image, wait, extends=extends)
    versions = tags.read(name)
    versions.pop(INCOMPLETE, None)
    if not row["holders"]:
        tags.write(name, versions)
        problems = "; ".join(row["problems"][:3]) or "none runs the plugin 'images'. Enable it on the nodes"
        raise ControlError(f"{name} was not pushed, because no node could store it: {problems}")
    _keep_displaced(tags, versions, image)  # another push may have ended meanwhile
    has_moved = CURRENT not in versions or versions[CURRENT].digest != image.digest
    if has_moved and CURRENT in versions:
        versions[PREVIOUS] = versions[CURRENT]
    tags.write(name, {**versions, CURRENT: replace(image, state=CURRENT)})
    say(f"Pushed {name} ({format_size(row['size'])}) to {' and '.join(row['holders'])}.", *row["problems"][:3])
    return has_moved


def remove_expired(tags: Tags, users: Mapping[str, Users]) -> None:
    """Remove the earlier images that nothing uses, but not a tag's last one. Raises KairosError."""
    images = unused(expired(tags), users)
    tags.remove(images)
    say(*(f"Removed the earlier image {image.name}@{image.id}, which nothing uses." for image in images))


def outdated(image: Image, versions: Sequence[Image], users: Mapping[str, Users], *, has_moved: bool) -> Users:
    """Return the workloads that use a pushed image's tag, and may not run that image."""
    known = [users.get(each.reference, Users()) for each in versions if has_moved or each.digest != image.digest]
    merged = Users.of(user for each in known for user in each.named if not user.is_past)
    counts = [each.count for each in known if each.named and not each.named[-1].is_past]  # with those not named
    return Users(merged.named, max([merged.count, *counts]))


def _keep_displaced(tags: Tags, versions: Mapping[str, Image], image: Image) -> None:
    if PREVIOUS not in versions or CURRENT not in versions:
        return
    if image.digest not in (versions[CURRENT].digest, versions[PREVIOUS].digest):
        tags.keep(versions[PREVIOUS])


def _wait_for_holders(api: ApiClient, image: Image, seconds: float, *, extends: bool) -> Mapping[str, Any]:
    """Return an image's row of the list when two nodes have it, or no node is copying it any more.

    After an outage it raises ControlError instead of returning a failure, so that the nodes keep what they have.
    """
    progress = Progress()
    limit = StallTimer(seconds)
    first_sign = Progress(FIRST_SIGN)
    watch = TransferWatch(lambda: api.get("image-progress", image.files[0].digest))
    has_begun = False
    had_outage = False
    while True:
        row = _row_of(api, image)
        if len(row["holders"]) >= COPIES or (row["holders"] and not row["copying"]):
            return row
        if row["copying"]:
            has_begun = True
        elif row["problems"]:
            if had_outage:
                raise ControlError(f"{image.name} {_INCOMPLETE}. The last error was on {row['problems'][0]}")
            return row
        elif has_begun:
            had_outage = True
        elif first_sign.is_over:
            _require_online_node(api, image)
            return row
        done = watch.state.done
        text = watch.describe() or (WAITING if has_begun and not row["copying"] else "")
        if extends and watch.state.done > done:
            limit.reset()
        if limit.is_over:
            raise ControlError(f"{image.name} {_INCOMPLETE}")
        doing = f"Copying {image.name} to {' and '.join(row['copying']) or 'the nodes'}"
        progress.report(f"{doing}: {text}" if text else doing)
        progress.pause()


def _row_of(api: ApiClient, image: Image) -> Mapping[str, Any]:
    for row in api.get("images"):
        if (row["reference"], row["state"]) == (image.reference, INCOMPLETE):
            return dict(row)
    raise ControlError(f"another command has changed {image.name} meanwhile. See: kairos image list")


def _require_online_node(api: ApiClient, image: Image) -> None:
    if not any(each["kind"] == "node" and each["alive"] for each in api.status()["machines"]):
        raise ControlError(f"{image.name} was not pushed, because no node is online. Check the network, and push again")
