"""The API route that describes the rollouts, and the machines that can take part in one."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from starlette.responses import Response

from kairos_app.api.route import Call, Refusal, Route, json_response, read_body
from kairos_core import PeerId
from kairos_fleet.job import fleet_of

_VERSIONS = ("arch", "engine", "kubernetes", "minor_upgrade_problem")


async def _describe(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    view, inventories = fleet.rollouts.view(), fleet.inventory.machines()
    sites = {each.peer: each.site for each in fleet.host.members()}
    reports = fleet.host.published("reports")
    machines = [
        {
            "peer": str(peer),
            "name": name,
            "is_master": peer in view.masters,
            "is_alive": peer in view.alive,
            "is_ready": reports.get(peer, {}).get("engine") == "ready",
            "site": sites.get(peer, ""),
            "accepts": inventories[peer].accepts if peer in inventories else (),
            **{key: getattr(inventories.get(peer), key, "") for key in _VERSIONS},
        }
        for peer, name in sorted(view.names.items(), key=lambda item: item[::-1])
    ]
    rollouts = [asdict(each) for each in fleet.rollouts.summaries()]
    return json_response(
        {
            "cluster": fleet.host.me.cluster,
            "machines": machines,
            "rollouts": rollouts,
            "definition": fleet.definitions.current().to_json(),
            "differences": [asdict(each) for each in fleet.definitions.differences()],
            "successors": {str(old): str(each.peer) for each in fleet.host.members() for old in each.predecessors},
        }
    )


async def _plan_drain(call: Call) -> Response:
    fleet, body = await fleet_of(call.control), read_body(call)
    try:
        name, peers = f"drain plan {body['operation']}", [PeerId.parse(each) for each in body["peers"]]
    except (KeyError, TypeError, ValueError, AttributeError):
        raise Refusal(400, "bad_body", "expected a JSON object with: operation (str), peers (list of IDs)") from None
    return json_response(await fleet.poll(name, lambda: fleet.drain_losses.describe(peers)))


_Document = dict[str, Any]

ROUTES = (
    Route("GET", "/api/v1/rollouts", _describe, "The last rollout of each kind", _Document),
    Route(
        "POST", "/api/v1/rollouts/drain-plan", _plan_drain, "What draining machines would delete", _Document, _Document
    ),
)
