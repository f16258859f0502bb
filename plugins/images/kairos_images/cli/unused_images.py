"""Finds out for a command which images are in use, and removes the earlier ones that are not."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence

from kairos_app.api.client import ApiClient, NotFoundError
from kairos_app.cli.kubeconfig import fetch_kubeconfig
from kairos_images.catalog import CURRENT, Image
from kairos_images.cli.tags import Tags
from kairos_images.records import OWNER, QUERIES, Inventory, Record
from kairos_images.uses import Users
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.retrying import RetryingClient
from kairos_sdk.kubernetes.tables import Table

GRACE = 600.0
"""Seconds after its push in which an image is kept although nothing uses it. A pipeline may still deploy it."""

KUBECONFIG_TIME = 15.0
"""Seconds for a master to give this computer the kubeconfig."""


def reported_users(api: ApiClient) -> dict[str, Users]:
    """Return the users of each image by reference, as a master reports them. Raises KairosError."""
    return {reference: Users.from_json(each) for reference, each in api.get("image-uses").items()}


def find_users(tags: Tags) -> dict[str, Users]:
    """Like `reported_users`, but list the objects itself if no master watches the workloads."""
    try:
        return reported_users(tags.api)
    except NotFoundError:
        return asyncio.run(_list_users(connect(tags.api), tags.images()))


def connect(api: ApiClient) -> KubernetesClient:
    """Return the administrator's client for Kubernetes. Raises KairosError."""
    return RetryingClient(fetch_kubeconfig(api, wait=KUBECONFIG_TIME), OWNER)


def expired(tags: Tags) -> list[Image]:
    """Return the images that a push removes if nothing uses them. Raises KairosError."""
    return [image for image in tags.in_extra_slots() if time.time() - image.time >= GRACE]


def unused(images: Sequence[Image], users: Mapping[str, Users]) -> list[Image]:
    """Return those images that are known to have no user."""
    return [image for image in images if image.reference in users and not users[image.reference].count]


async def list_records(client: KubernetesClient) -> list[Table[Record]]:
    """Return a table for each kind of object that names images. Raises KairosError."""
    tables = []
    for kind, query in QUERIES.items():
        table = Table(query.kind, query.keep, query.index)
        for item in await client.list(query.kind):
            table.update(item)
        if table.problems:
            raise OperationError(f"cannot read the {kind} {min(table.problems)}")
        tables.append(table)
    return tables


async def _list_users(client: KubernetesClient, images: Sequence[Image]) -> dict[str, Users]:
    inventory = Inventory(await list_records(client), images)
    tagged = {image.reference for image in images if image.state == CURRENT}
    return {
        image.reference: inventory.users_of(image.name, image.digest, has_tag=image.reference in tagged)
        for image in images
    }
