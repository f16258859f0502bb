"""The API routes that plan, request and report the removal or the replacement of a machine."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from starlette.responses import Response

from kairos_app.api.machine_lookup import resolve_peer
from kairos_app.api.route import Call, Refusal, Route, json_response, read_body
from kairos_app.api.schema import shape
from kairos_app.control.interface import MachineStatus
from kairos_app.health.summary import MachineState
from kairos_core.cluster.machine_lookup import MachineNames, UnknownMachineError, match_machines
from kairos_core.model import PeerId


@shape(title="Removal")
class RemovalShape:
    """The plan and the progress of a machine's removal. `state` is `present`, `removing` or `removed`.

    `node` is the Kubernetes Node to delete, if any. `refusal` is why the removal cannot start, and `message` is the
    step in progress. `stays_in_network` is always false; the commands of 0.8.0 require the key. `guests` lose
    their access, and `set_aside` are the paths of old control plane data that is erased.

    `master_refusals` has the reason, or "", why a master cannot `leave` Kubernetes, become a worker (`demote`), or be
    erased while it is a member of etcd (`erase`). `is_leaving` is true once a role change cannot stop its drain.
    `other_etcd_members` counts the other masters that stay in etcd. It is 0 with an external database.
    Unless the cluster `has_ready_master`, a refusal may end by itself. For the plan of a master, the agent asks the
    other masters, which may take 7 s.
    """

    peer: str
    name: str
    node: str
    is_me: bool
    alive: bool
    is_master: bool
    is_etcd_member: bool
    stays_in_network: bool
    refusal: str
    state: str
    message: str
    guests: list[str]
    set_aside: list[str]
    master_refusals: dict[str, str]
    is_leaving: bool
    other_etcd_members: int
    has_ready_master: bool


@shape(title="Replacement")
class ReplacementShape:
    """The plan and the progress of a dead machine's replacement. `state` is `present`, `replacing` or `replaced`.

    `request` is the body of the `role` order to sign. `is_in_place`: the successor is the only master, and keeps its
    Node and its address. `message` is the step in progress.
    """

    peer: str
    name: str
    successor: str
    successor_name: str
    successor_node: str
    is_in_place: bool
    takes_master_role: bool
    guests: list[str]
    request: dict[str, Any]
    state: str
    message: str


def listed_machines(machines: Sequence[MachineStatus]) -> list[MachineNames]:
    """Return the names of the machines in the status. A shared name does not mean a removed one if another remains."""
    return [each.names(preference=each.state is not MachineState.REMOVED) for each in machines]


def _find(call: Call) -> PeerId:
    """Return the peer id of the machine that a request names.

    If a removed or long-offline machine has the same name, the machine that the status lists is chosen. Among
    the others, one whose removal is finished comes last.
    """
    text = call.parameters["node"]
    listed = listed_machines(call.control.machines())
    names = call.control.absent_machines()
    absent = [MachineNames(peer=str(peer), name=name, preference=-1) for peer, name in names.items()]
    if len(namesakes := match_machines(text, absent, lambda each: each)) > 1:
        unfinished = [each for each in namesakes if call.control.removal(PeerId.parse(each.peer))["state"] != "removed"]
        absent = unfinished or namesakes[-1:]
    try:
        return resolve_peer(call.control, text, [*absent, *listed])
    except Refusal as refusal:
        book = call.control.order_book()
        if isinstance(refusal.__cause__, UnknownMachineError) and (book is None or not book.has_operator_key):
            refusal.advice = "A machine that has been offline for a day is no longer listed: kubectl delete node NAME"
        raise


async def _removal(call: Call) -> Response:
    return json_response(dict(await call.control.checked_removal(_find(call))))


async def _ask_to_leave(call: Call) -> Response:
    peer = _find(call)
    await call.control.ask_to_leave(peer)
    return json_response({"peer": str(peer)})


async def _replacement(call: Call) -> Response:
    return json_response(dict(call.control.replacement(call.parameters["node"], call.query.get("with", ""))))


async def _replace(call: Call) -> Response:
    match read_body(call):
        case {"with": str(successor), **others} if not others:
            await call.control.replace_machine(call.parameters["node"], successor)
            return await _replacement(replace(call, query={"with": successor}))
    raise Refusal(400, "bad_body", 'the body must be {"with": MACHINE}')


_REPLACEMENT = "/api/v1/machines/{node}/replacement"

OPERATIONS = (
    Route("GET", _REPLACEMENT, _replacement, "The plan and progress of a replacement", ReplacementShape),
    Route("POST", _REPLACEMENT, _replace, "Replace a dead machine", ReplacementShape, dict[str, str]),
    Route("GET", "/api/v1/machines/{node}/removal", _removal, "The plan and progress of a removal", RemovalShape),
    Route(
        "POST",
        "/api/v1/machines/{node}/leave",
        _ask_to_leave,
        "Remove a machine",
        dict[str, str],
        details=(
            'Removes a machine; returns `{"peer"}`. It fails with 409 if you send it to a worker, if the '
            "network has an operator key, or if the cluster would not survive the removal."
        ),
    ),
)
