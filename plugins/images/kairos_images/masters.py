"""Asks the masters which workloads use the images, and reads their reports. Other members are not believed.

    {"request": "uses", "images": [[NAME:TAG, DIGEST, whether the tag names it], …]}
    {"uses": [{"workloads": [{kind, namespace, name, is_past}, …], "count": N}, …]}

A master that can answer it publishes {"unpullable": [[kind, namespace, name, container, image, manager], …],
"count": N} in the topic `image-uses`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial

from kairos_core import Drop, Finding, JobHost, PeerId, ProtocolError, Severity
from kairos_core.model import Command
from kairos_images.catalog import CURRENT, Image
from kairos_images.settings import NAME, USES
from kairos_images.unpullable import Served, Unpullable
from kairos_images.uses import Users
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.masters import ask_a_master
from kairos_sdk.peers.messages import Message, ServiceClient

BATCH = 20
"""Images of one request. With the longest names, the answer still fits into a message."""

MAX_REPORTED = 10
"""Containers in a master's report. The others are only counted."""

PATIENCE = 8.0
"""Seconds for all masters together. A command waits 10 s for the agent."""

_Ask = Callable[[Message], Awaitable[Message]]


class NotWatchedError(OperationError):
    """Masters are online, but none has said that it can answer."""


async def ask_masters(host: JobHost, images: Sequence[Image], ask_myself: _Ask) -> dict[str, Users]:
    """Return the users of each image by reference, from the first master that answers. Raises OperationError."""
    if not images:
        return {}
    masters = list(_reports(host))
    if not masters and host.online_masters():
        raise NotWatchedError("no master watches the workloads: each is still starting, or lacks the plugin images")
    client = ServiceClient(host, NAME)

    async def ask(master: PeerId) -> dict[str, Users]:
        return await _ask_all(ask_myself if master == host.me.peer else partial(client.ask, master), images)

    async with client.keep_open():
        return await ask_a_master(host, ask, "list the workloads", masters=masters, timeout=PATIENCE)


def pull_findings(host: JobHost, images: Sequence[Image]) -> Iterator[Finding]:
    """Yield a finding for each container that a master has reported."""
    for report in _reports(host).values():
        match report:
            case {"unpullable": [_, *_] as rows, "count": int(count)}:
                served = Served(images)
                problems = filter(None, map(Unpullable.from_json, rows[:MAX_REPORTED]))
                yield from filter(None, map(served.finding, problems))
                if count > MAX_REPORTED:
                    message = f"{count - MAX_REPORTED} more containers cannot pull a pushed image"
                    yield Finding(
                        NAME,
                        Severity.NOTE,
                        message,
                        Command("kubectl get pods --all-namespaces"),
                        code="more-images-unpullable",
                    )
                return


def _reports(host: JobHost) -> dict[PeerId, Message]:
    entries = host.cluster_entries(USES)
    return {peer: entries[peer] for peer in host.online_masters() if peer in entries}


async def _ask_all(ask: _Ask, images: Sequence[Image]) -> dict[str, Users]:
    tagged = {image.reference for image in images if image.state == CURRENT}
    found: dict[str, Users] = {}
    for start in range(0, len(images), BATCH):
        batch = images[start : start + BATCH]
        rows = [[image.name, image.digest, image.reference in tagged] for image in batch]
        uses = (await ask({"request": "uses", "images": rows})).get("uses")
        if not isinstance(uses, list) or len(uses) != len(batch):
            raise ProtocolError(Drop.MALFORMED, "uses")
        found |= {image.reference: Users.from_json(each) for image, each in zip(batch, uses, strict=True)}
    return found
