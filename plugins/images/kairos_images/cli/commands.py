"""`kairos image push`, `update`, `list`, `remove` and `prune`."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import time
from collections.abc import Mapping, Sequence
from typing import Any

import click
from click.core import ParameterSource

from kairos_app.api.client import ApiClient
from kairos_app.cli.examples import examples
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import format_columns, print_json, print_line
from kairos_app.cli.progress import duration_option, timeout_option, yes_option
from kairos_core import ControlError, KairosError
from kairos_images.catalog import CURRENT, PREVIOUS, REGISTRY, Image, parse_name
from kairos_images.cli.pushing import outdated, publish, remove_expired, upload
from kairos_images.cli.sources import ORIGINS, find_source
from kairos_images.cli.tags import Tags
from kairos_images.cli.targets import Goal
from kairos_images.cli.terminal import confirm, say
from kairos_images.cli.unused_images import connect, find_users, reported_users, unused
from kairos_images.cli.updating import Update
from kairos_images.uses import Users
from kairos_sdk.errors import disk_errors
from kairos_sdk.text import format_age, format_size

UPDATE_TIME = 600.0
"""Seconds that an update waits by default, as a Deployment does for progress."""

USERS_IN_TABLE = 2
"""Workloads that the list names for each image. Its JSON has more."""

_DIGEST = re.compile(r"(?:sha256:)?([0-9a-f]{12,64})")


_EXAMPLES = examples(
    {
        "kairos image push shop:1 --update": "Push an image, and restart the workloads that use its tag.",
        "kairos image list": "List the images, and the workloads that use them.",
        "kairos image prune --older-than 7d": "Remove the tags of over a week ago that nothing uses.",
    }
)


@click.group("image", cls=CommandGroup, epilog=_EXAMPLES)
def group() -> None:
    """Push container images to the cluster, without a registry."""


@group.command()
@click.argument("source", metavar="IMAGE|FILE")
@click.option("--name", metavar="NAME:TAG", help="The name in the cluster. Default: the image's own.")
@click.option("--from", "origin", type=click.Choice(ORIGINS), help="Where to look for the image. Default: in all.")
@click.option("--partial", is_flag=True, help="Accept an image that lacks the CPU of some nodes.")
@click.option("--update/--no-update", default=None, help="Update the workloads that use the tag. Default: ask.")
@timeout_option("1h", "How long to wait for the nodes. The default counts from the last progress.", parameter="wait")
@api_option
def push(  # noqa: PLR0913 - one for each option
    *,
    source: str,
    name: str | None,
    origin: str | None,
    partial: bool,
    update: bool | None,
    wait: float,
    api: str | None,
) -> None:
    """Copy an image to the cluster, and print its reference.

    Give the name or ID of an image in Docker or Podman, an OCI or `docker save` archive, an OCI directory, or - for
    standard input. Only the layers that the cluster lacks are sent. The command returns when two nodes have the image;
    repeat it to continue an interrupted push.
    """
    name = parse_name(name) if name else None
    tags = Tags(ApiClient(api), "push an image")
    with disk_errors(f"read {source}"):
        found = find_source(source, origin)
    image = upload(tags, found, name, partial=partial)
    is_default = click.get_current_context().get_parameter_source("wait") is ParameterSource.DEFAULT
    has_moved = publish(tags, image, wait, extends=is_default)
    users = _clean_up(tags)
    say(f"In a manifest, use {REGISTRY}/{image.name}, or the reference with its digest:")
    click.echo(image.reference)
    versions = [each for each in tags.images() if each.name == image.name]
    workloads = outdated(image, versions, users, has_moved=has_moved)
    if not update and (workloads.count or (has_moved and len(versions) > 1)):
        update = _offer_update(image.name, workloads, api, may_ask=update is None)
    if update:
        _update(tags, image.name, "", min(wait, UPDATE_TIME))


@group.command("update")
@click.argument("name", metavar="NAME:TAG")
@click.option("-n", "--namespace", default="", metavar="NAME", help="Restart only its workloads. Default: all.")
@timeout_option(UPDATE_TIME, "How long to wait for the new pods.", parameter="wait")
@api_option
def update_command(name: str, namespace: str, wait: float, api: str | None) -> None:
    """Make the workloads that use a tag run its newest image, and wait for their pods.

    Nodes pull the tag again, and Deployments, StatefulSets and DaemonSets restart. No field changes that Helm or a
    GitOps tool manages.
    """
    tags = Tags(ApiClient(api), "update workloads")
    tag = parse_name(name.partition("@")[0])
    if "@" in name:  # as a push prints it
        current = [image for image in _images_named(name, tags.images()) if image.state == CURRENT]
        if len(current) != 1:
            raise ControlError(
                f"{name} is not the current image of one tag. Give only NAME:TAG from: kairos image list"
            )
        tag = current[0].name
    _update(tags, tag, namespace, wait)


@group.command("list")
@api_option
@json_option
def list_command(api: str | None, as_json: bool) -> None:
    """List the pushed images, the nodes that hold them, and the workloads that use them."""
    client = ApiClient(api)
    rows = client.get("images")
    users: Mapping[str, Users] = {}
    try:
        users = reported_users(client) if rows else {}
    except KairosError as error:
        say(f"It is not known which workloads use the images: {error}")
    if as_json:
        used_by = {reference: each.to_json() for reference, each in users.items()}
        print_json([{**row, "image": _name_in_manifest(row), "used_by": used_by.get(row["reference"])} for row in rows])
    elif not rows:
        print_line("The cluster has no pushed images. Push one with: kairos image push")
    else:
        headings = ("IMAGE", "STATE", "DIGEST", "CPU", "SIZE", "PUSHED", "HOLDERS", "USED BY")
        click.echo(format_columns(headings, [_cells(row, users.get(row["reference"])) for row in rows]))
        say(*(f"{row['name']}: {problem}" for row in rows for problem in row["problems"][:3]))


@group.command()
@click.argument("names", metavar="NAME:TAG[@DIGEST]...", nargs=-1, required=True)
@click.option("--force", is_flag=True, help="Remove an image although a workload uses it, or may use it.")
@yes_option("Do not ask. An image that is in use still needs --force.")
@api_option
def remove(names: tuple[str, ...], force: bool, api: str | None, yes: bool = False) -> None:
    """Remove all images of a tag, or one by its digest, and free their disk space.

    Running pods continue, but nodes can no longer pull the images.
    """
    tags = Tags(ApiClient(api), "remove an image")
    stored = tags.images()
    chosen = {name: _images_named(name, stored) for name in names}
    if missing := [name for name, each in chosen.items() if not each]:
        meant = missing[0] if "@" in missing[0] else parse_name(missing[0])
        raise ControlError(f"nothing was removed, because there is no image {meant}. See: kairos image list")
    images = [image for each in chosen.values() for image in each]
    if not force and (objections := _objections(tags, images)):
        say(*objections)
        if yes or not confirm("Remove anyway? Pods then cannot start on a node that lacks the image"):
            raise ControlError(
                "nothing was removed. Update its users first. To remove it although pods may need it, add --force"
            )
    tags.remove(images)
    for name, each in chosen.items():
        for label in dict.fromkeys(f"{image.name}@{image.id}" if "@" in name else image.name for image in each):
            click.echo(f"Removed {label}.")


@group.command()
@duration_option("--older-than", help="Remove the unused images that were pushed before that time, even whole tags.")
@api_option
def prune(api: str | None, older_than: float | None = None) -> None:
    """Remove the images that neither a workload nor one of its earlier revisions uses.

    Without --older-than, each tag keeps its current image.
    """
    tags = Tags(ApiClient(api), "remove an image")
    if older_than is None:
        candidates = [image for image in tags.images() if image.state == PREVIOUS]
    else:
        candidates = [image for image in tags.images() if time.time() - image.time > older_than]
    try:
        images = unused(candidates, find_users(tags)) if candidates else []
    except KairosError as error:
        raise ControlError(f"nothing was removed, because it is not known what is in use: {error}") from None
    tags.remove(images)
    for image in images:
        click.echo(f"Removed {image.name}@{image.id}.")
    if not images:
        click.echo("No earlier image is unused." if older_than is None else "No image of that age is unused.")
    tags.shorten_removals()


def _clean_up(tags: Tags) -> Mapping[str, Users]:
    """Remove unused images after a push. Return the users of each image, as far as they are known."""
    try:
        users = find_users(tags)
        remove_expired(tags, users)
    except KairosError as error:
        say(f"All earlier images are kept, because it is not known which workloads use them: {error}")
        return {}
    return users


def _offer_update(name: str, workloads: Users, api: str | None, *, may_ask: bool) -> bool:
    """Name the workloads that need an update. Return True if the user wants it now."""
    if workloads.count:
        say(f"{name} is used by {workloads.describe()}. Pods keep the old image until an update.")
        if may_ask and confirm("Update now?"):
            return True
    else:
        say("Nodes that have pulled this tag keep the old image until an update.")
    command = ["kairos", "image", "update", name]
    if api:
        command += ["--api", api]
    elif cluster := os.environ.get("KAIROS_CLUSTER"):
        command += ["--cluster", cluster]
    say(f"To update, run: {shlex.join(command)}")
    return False


def _update(tags: Tags, name: str, namespace: str, wait: float) -> None:
    stored = tags.images()
    current = next((image for image in stored if (image.name, image.state) == (name, CURRENT)), None)
    if current is None:
        raise ControlError(f"there is no image {name}. See: kairos image list")
    asyncio.run(Update(connect(tags.api), Goal.of(current, stored), namespace, wait).run())


def _images_named(text: str, images: Sequence[Image]) -> list[Image]:
    """Return the images of NAME:TAG, or those of NAME[:TAG]@DIGEST, with at least 12 digits. Raises ControlError."""
    given, has_digest, digest = text.partition("@")
    name = parse_name(given)
    if has_digest and ":" not in given.rpartition("/")[2]:
        name = name.partition(":")[0]
    found = [image for image in images if name in (image.name, image.repository)]
    if has_digest:
        digits = _DIGEST.fullmatch(digest)
        found = [image for image in found if digits and image.files[0].digest.startswith(digits[1])]
    return found


def _objections(tags: Tags, images: Sequence[Image]) -> list[str]:
    try:
        users = find_users(tags)
    except KairosError as error:
        return [f"It is not known which workloads use the image: {error}"]
    free = unused(images, users)
    return [
        f"{image.name}@{image.id} is used by {users.get(image.reference, Users()).describe() or 'unknown workloads'}."
        for image in images
        if image not in free
    ]


def _name_in_manifest(row: Mapping[str, Any]) -> str:
    return f"{REGISTRY}/{row['name']}" if row["state"] == CURRENT else str(row["reference"])


def _cells(row: Mapping[str, Any], users: Users | None) -> tuple[str, ...]:
    return (
        _name_in_manifest(row),
        row["state"],
        row["digest"].removeprefix("sha256:")[:12],
        ",".join(row["architectures"]),
        format_size(row["size"]),
        format_age(time.time() - row["time"]),
        ", ".join(row["holders"]) or "none",
        "unknown" if users is None else users.describe(USERS_IN_TABLE) or "nothing",
    )
