"""The API routes that plan, request and report the removal of a machine."""

from __future__ import annotations

from starlette.responses import Response

from kairos_core.api.route import Call, Refusal, Route, json_response
from kairos_core.api.schema import shape
from kairos_core.api.v1 import find_named
from kairos_core.model import PeerId


@shape(title="Removal")
class RemovalShape:
    """The plan and the progress of a machine's removal. `state` is `present`, `removing` or `removed`.

    `node` is the Kubernetes Node to delete, if any. `refusal` is why the removal cannot start, and `message` is the
    step in progress. `stays_in_network` is true for a machine whose older Kairos leaves only Kubernetes.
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


def _find(call: Call) -> PeerId:
    """Return the peer id of the machine that a request names.

    If a removed or long-offline machine has the same name, the machine that the status lists is chosen.
    """
    listed = {machine.peer: machine.name for machine in call.control.status().machines}
    text, absent = call.parameters["node"], call.control.absent_machines()
    is_listed = any(text in (name, peer.short) for peer, name in listed.items())
    try:
        return find_named(listed if is_listed else {**absent, **listed}, text)
    except Refusal as refusal:
        if refusal.status == 404 and call.control.order_book() is None:
            refusal.advice = "A machine that has been offline for a day is no longer listed: kubectl delete node NAME"
        raise


async def _removal(call: Call) -> Response:
    return json_response(dict(call.control.removal(_find(call))))


async def _ask_to_leave(call: Call) -> Response:
    peer = _find(call)
    await call.control.ask_to_leave(peer)
    return json_response({"peer": str(peer)})


OPERATIONS = (
    Route("GET", "/api/v1/machines/{node}/removal", _removal, "The plan and progress of a removal", RemovalShape),
    Route("POST", "/api/v1/machines/{node}/leave", _ask_to_leave, "Remove a machine", dict[str, str]),
)
