"""The API routes from which the commands read the cluster's masters, their progress, and possible successors."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from kairos_app.api.route import Call, Refusal, Route, json_response
from kairos_fleet.job import fleet_of
from kairos_fleet.restore.job import RestoreJob
from kairos_fleet.restore.requests import TOPIC, Progress


async def _masters(call: Call) -> Any:
    job = call.control.job("fleet-restore")
    if not isinstance(job, RestoreJob) or (host := job.host) is None:
        raise Refusal(409, "no_job", "this agent does not run the job 'fleet-restore'. See: p2p.plugins.jobs")
    if (cluster := host.cluster) is None:
        raise Refusal(409, "no_cluster", "this node does not know its cluster yet. See: kairos status")
    sites, published = {member.peer: member.site for member in host.members()}, host.published(TOPIC)
    machines = [
        {
            "peer": str(each.peer),
            "name": each.name,
            "role": each.role.value if each.role else "",
            "site": sites.get(each.peer, ""),
            "alive": each.alive,
            "engine": each.engine,
            "message": each.message,
            "progress": asdict(Progress.from_json(published.get(each.peer, {}))),
        }
        for each in call.control.status().machines
        if each.kind == "node"
    ]
    head = {"id": cluster.id, "generation": cluster.generation, "is_paused": cluster.is_paused}
    return json_response(head | {"master_peers": sorted(map(str, cluster.masters)), "machines": machines})


async def _candidates(call: Call) -> Any:
    fleet = await fleet_of(call.control)
    seen = fleet.backups.announcements
    known = {row["peer"] for row in fleet.key_holders.rows()}
    known.update(str(peer) for record in seen.newest.values() for peer in record.holders)
    known.update(str(each.peer) for each in fleet.host.members() if fleet.host.has_join_token(each.peer))
    return json_response({"peers": sorted(known)})


ROUTES = (
    Route("GET", "/api/v1/fleet/masters", _masters, "The masters, and the progress of a restore", dict[str, Any]),
    Route("GET", "/api/v1/fleet/candidates", _candidates, "The machines that a master has seen", dict[str, Any]),
)
