"""Gets the list of volumes from a master.

{"request": "volumes", "skip", "after", "only_mine", "claim"}  {"volumes", "more", "is_enabled"}
with "claim" and "is_fresh"                                    also {"group", "workloads", "nodes", "joining"}
with "claim" and "with_pods"                                   also {"pods"}
with "with_uid"                                                also {"cluster_uid"}
with a list of "claims"                                        only those, and {"is_selection": true}

A page starts `after` a claim, so that the deletion of an earlier one hides no volume. `skip` counts the volumes
of the earlier pages.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from kairos_core import Drop, PeerId, ProtocolError
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.peers.masters import ask_a_master
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.topics import VOLUMES, of_master

PAGE = 50
"""Volumes in one answer."""

MAX_PAGES = 400
"""Answers for one list, so that a master cannot make it endless."""


async def ask_master(parts: SharedParts, **query: object) -> dict[str, Any]:
    """Return the answer of the responsible master, or else of another one, with all volumes. Raises KairosError."""
    host = parts.host
    if host.cluster is None and not host.has_automatic_roles:
        raise OperationError("Kairos does not manage the volumes of this cluster, because automatic roles are off")
    responsible = of_master(host, VOLUMES)[0]
    masters = sorted(host.online_masters(), key=lambda peer: peer != responsible)
    if not masters:
        raise OutageError("no master is online. See: kairos status")
    # No timeout: only the responsible master knows the progress of restores, so a faster one must not overtake it.
    return await ask_a_master(host, partial(_read_pages, parts, query), "list the volumes", masters=masters)


async def _read_pages(parts: SharedParts, query: Mapping[str, object], master: PeerId) -> dict[str, Any]:
    volumes: list[Any] = []
    for _ in range(MAX_PAGES):
        position = {"skip": len(volumes), "after": volumes[-1].get("claim") if volumes else ""}
        reply = await parts.ask(master, {"request": "volumes", **position, **query})
        if not isinstance(page := reply.get("volumes"), list) or not all(isinstance(it, dict) for it in page):
            raise ProtocolError(Drop.MALFORMED, "the list of volumes")
        volumes += page
        if not reply.get("more"):
            break
    return {**reply, "volumes": volumes}
