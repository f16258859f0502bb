"""The API route that pings a machine."""

from __future__ import annotations

from starlette.responses import Response

from kairos_app.api.machine_lookup import resolve_peer
from kairos_app.api.route import Call, Route, json_response
from kairos_app.api.schema import shape
from kairos_core.errors import ControlError


@shape(title="PingReply")
class ReplyShape:
    """The answer to a ping. `path` is `direct`, with the `address` that answered, or `relayed`, with `relayed_by`."""

    milliseconds: float
    path: str
    address: str | None
    relayed_by: str | None


@shape(title="Ping")
class PingShape:
    """The result of one ping; `reply` is null after a timeout. `address` is the machine's VPN address."""

    peer: str
    name: str
    address: str | None
    reply: ReplyShape | None


async def _ping(call: Call) -> Response:
    status = call.control.status()
    text = call.parameters["node"]
    machines = {machine.peer: machine for machine in status.machines}
    machine = machines.get(resolve_peer(call.control, text))
    if machine is None:
        raise ControlError(f"no machine of this cluster has the peer id {text}. See: kairos status")
    if machine.peer == status.me.peer:
        raise ControlError(f"{text} is this machine. Give the name of another machine")
    reply = await call.control.ping(machine.peer)
    return json_response({"peer": str(machine.peer), "name": machine.name, "address": machine.address, "reply": reply})


OPERATIONS = (Route("GET", "/api/v1/machines/{node}/ping", _ping, "Ping a machine once", PingShape),)
