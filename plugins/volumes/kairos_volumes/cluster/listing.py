"""Gets the list of volumes from a master.

{"request": "volumes", "skip", "after", "only_mine", "claim"}  {"volumes", "more", "is_enabled"}
with "claim" and "is_fresh"                                    also {"group", "workloads", "nodes", "joining"}
with "claim" and "with_pods"                                   also {"pods"}
with "with_uid"                                                also {"cluster_uid"}
with a list of "claims"                                        only those, and {"is_selection": true}; 0.3.0 lists all

A page starts `after` a claim, so that the deletion of an earlier one hides no volume. Version 0.3.0 knows only `skip`.
"""

from __future__ import annotations

from typing import Any

from kairos_core import Drop, KairosError, ProtocolError
from kairos_sdk.errors import OperationError
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.topics import VOLUMES, is_online, of_master

PAGE = 50
"""Volumes in one answer."""

MAX_PAGES = 400
"""Answers for one list, so that a master cannot make it endless."""


async def ask_master(parts: SharedParts, **query: object) -> dict[str, Any]:
    """Return the answer of the responsible master, or else of another one, with all volumes. Raises KairosError."""
    cluster = parts.host.cluster
    responsible = of_master(parts.host, VOLUMES)[0]
    if cluster is None and not parts.host.has_automatic_roles:
        raise OperationError("Kairos does not manage the volumes of this cluster, because automatic roles are off")
    masters = sorted(cluster.masters if cluster else (), key=lambda peer: peer != responsible)
    failure: KairosError = OperationError("no master is online. See: kairos status")
    for master in (peer for peer in masters if is_online(parts.host, peer)):
        try:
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
        except KairosError as error:
            failure = OperationError(f"the master {parts.name_of(master)} does not list the volumes: {error}")
    raise failure
