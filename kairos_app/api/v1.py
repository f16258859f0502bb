"""The routes of /api/v1, the native API of Kairos."""

from __future__ import annotations

from dataclasses import asdict
from itertools import chain
from typing import Any

from starlette.responses import Response
from starlette.types import ASGIApp

from kairos_app.api.json_stream import JsonStream, json_table, json_tables
from kairos_app.api.machine_lookup import resolve_peer
from kairos_app.api.route import Call, Refusal, Route, json_response, read_body
from kairos_app.api.schema import (
    ClusterWish,
    EntryShape,
    EventShape,
    FindingShape,
    GenerationWish,
    LeaveWish,
    MachineShape,
    RoleWish,
    StatusShape,
    finding_document,
    machine_document,
    status_document,
)
from kairos_app.api.sse import EventStream, ledger_events
from kairos_app.control.interface import NotGrantedError
from kairos_app.load_balancer.failover import PortReadiness
from kairos_core.errors import ControlError
from kairos_core.model import Role


async def _status(call: Call) -> Response:
    return json_response(status_document(call.control.status()))


async def _machines(call: Call) -> Response:
    return json_response([machine_document(machine) for machine in call.control.machines()])


async def _plugins(call: Call) -> Response:
    return json_response([dict(plugin) for plugin in call.control.status().plugins])


async def _ledger(call: Call) -> ASGIApp:
    return JsonStream(json_tables(call.control.entries()))


async def _bucket(call: Call) -> ASGIApp:
    name = call.parameters["bucket"]
    rows = call.control.entries(name)
    first = next(rows, None)
    if first is None:
        raise Refusal(404, "no_bucket", f"the ledger has no bucket {name!r}", "kairos ledger get lists them")
    return JsonStream(json_table(chain([first], rows)))


async def _entry(call: Call) -> Response:
    bucket = call.parameters["bucket"]
    key = call.parameters["key"]
    value = call.control.value(bucket, key)
    if value is None:
        advice = f"kairos ledger get {bucket} lists its keys"
        raise Refusal(404, "no_entry", f"the ledger has no entry {key!r} in bucket {bucket!r}", advice)
    return json_response({"bucket": bucket, "key": key, "value": value})


async def _put(call: Call) -> Response:
    bucket = call.parameters["bucket"]
    key = call.parameters["key"]
    value = read_body(call)
    if value is None:
        raise Refusal(
            400, "bad_body", "null cannot be stored: the ledger uses it to mark deleted entries", "use DELETE"
        )
    await call.control.put(bucket, key, value)
    return json_response({"bucket": bucket, "key": key, "value": value})


async def _delete(call: Call) -> Response:
    await call.control.delete(call.parameters["bucket"], call.parameters["key"])
    return Response(status_code=204)


async def _events(call: Call) -> ASGIApp:
    return EventStream(ledger_events(call.control.watch(), call.query.get("bucket")), call.stopping)


async def _history(call: Call) -> Response:
    return json_response([asdict(event) for event in call.control.history()])


async def _kubeconfig(call: Call) -> Response:
    book = call.control.order_book()
    if book is not None and book.has_operator_key and call.caller and not (call.caller.is_local or call.is_signed_in):
        message = "this network has an operator key, so the API token is not enough for the kubeconfig"
        advice = "As the user of a bridge or as root on a master, run: kairos get-kubeconfig"
        raise Refusal(403, "sign_in", message, advice, command="kairos dashboard")
    direct = call.query.get("direct", "true" if call.is_remote else "false")
    if direct not in ("true", "false"):
        raise Refusal(400, "bad_query", f"direct must be true or false, not {direct[:32]!r}")
    try:
        if call.query.get("ask") == "true":
            call.control.ask_for_kubeconfig()
        text = call.control.direct_kubeconfig() if direct == "true" else call.control.kubeconfig()
    except ControlError as error:
        command = "kairos get-kubeconfig --merge" if isinstance(error, NotGrantedError) else None
        raise Refusal(404, "no_kubeconfig", str(error), command=command) from None
    return Response(text, media_type="application/yaml")


async def _port_readiness(call: Call) -> Response:
    readiness = call.control.port_readiness() or PortReadiness()
    return json_response(asdict(readiness) | {"problem": call.control.insert_names(readiness.problem)})


async def _set_role(call: Call) -> Response:
    roles = [*Role, "auto"]
    match read_body(call):
        case {"role": str(role), **others} if role in roles and not others:
            pass
        case _:
            raise Refusal(400, "bad_body", f'the body must be {{"role": ROLE}} with one of {", ".join(roles)}')
    peer = resolve_peer(call.control, call.parameters["node"])
    await call.control.set_role(peer, None if role == "auto" else Role(role))
    return json_response({"peer": str(peer), "role": str(role)})


async def _network(call: Call) -> Response:
    try:
        return json_response(dict(call.control.network(call.parameters["network"])))
    except ControlError as error:
        raise Refusal(404, "no_network", str(error)) from None


async def _order(call: Call) -> Response:
    order = read_body(call)
    if isinstance(order, dict):
        return json_response(dict(await call.control.order(call.parameters["network"], order)))
    raise Refusal(400, "bad_body", "the body must be a JSON object with the request for the network plugin")


async def _doctor(call: Call) -> Response:
    return json_response([finding_document(finding) for finding in call.control.doctor()])


def _is_forced(call: Call) -> bool:
    match read_body(call):
        case {"force": bool(force), **others} if not others:
            return force
        case {**others} if not others:
            return False
    raise Refusal(400, "bad_body", 'the body must be {"force": true} or {"force": false}')


async def _new_generation(call: Call) -> Response:
    return json_response({"generation": await call.control.new_generation(force=_is_forced(call))})


async def _adopt(call: Call) -> Response:
    match read_body(call):
        case {"cluster_id": str(cluster_id), **others} if not others:
            await call.control.adopt(cluster_id)
            return json_response({"cluster_id": cluster_id})
    raise Refusal(400, "bad_body", 'the body must be {"cluster_id": NAME}')


async def _leave(call: Call) -> Response:
    await call.control.leave(at_once=_is_forced(call))
    return json_response({"peer": str(call.control.status().me.peer)})


_NETWORK = "/api/v1/networks/{network}"
_ENTRY = "/api/v1/ledger/{bucket}/{key}"

OPERATIONS = (
    Route(
        "GET",
        "/api/v1/status",
        _status,
        "The state of this node and its network",
        StatusShape,
        details=(
            "`verdict`, `findings` and `warnings` are findings. `expected` is the number of nodes that "
            "the network token names, or 0. `milestones` are Unix times."
        ),
    ),
    Route(
        "GET",
        "/api/v1/machines",
        _machines,
        "The nodes of the network",
        list[MachineShape],
        details=(
            "`kind` is `node` or `operator`. `state` is one of the states. `silent_since` is a Unix time, "
            "or null unless this agent saw the machine go offline. `path` is this node's path to the "
            "machine."
        ),
    ),
    Route(
        "GET",
        "/api/v1/history",
        _history,
        "Recent events of the cluster",
        list[EventShape],
        details="Returns the last 100 events since this agent started, oldest first.",
    ),
    Route("GET", "/api/v1/plugins", _plugins, "The plugins of this node", list[dict[str, str]]),
    Route(
        "GET",
        "/api/v1/ledger",
        _ledger,
        "All buckets",
        dict[str, dict[str, Any]],
        details="Returns `{bucket: {key: value}}`.",
    ),
    Route("GET", "/api/v1/ledger/{bucket}", _bucket, "The entries of a bucket", dict[str, Any]),
    Route("GET", _ENTRY, _entry, "One entry", EntryShape),
    Route("PUT", _ENTRY, _put, "Write an entry; responds when it is saved", EntryShape, Any),
    Route("DELETE", _ENTRY, _delete, "Delete an entry"),
    Route(
        "GET",
        "/api/v1/events",
        _events,
        "Changes of the ledger",
        EntryShape,
        media="text/event-stream",
        details=(
            "Sends each later change as a server-sent `change` event, with null for a deletion. It also "
            "sends a comment at least every 15 s. `?bucket=NAME` selects one bucket. After reconnecting, "
            "read the ledger again."
        ),
    ),
    Route(
        "GET",
        "/api/v1/kubeconfig",
        _kubeconfig,
        "The cluster's kubeconfig",
        is_secret=True,
        media="application/yaml",
        details=(
            "Returns a kubeconfig. For a request on the socket or on loopback, its server is the local "
            "load balancer; otherwise it is a master. `?direct=true` always selects a master or the "
            "elastic IP, and `?direct=false` the load balancer. Without an operator key, `?ask=true` "
            "makes a worker ask the masters for it; repeat the request until it succeeds."
        ),
    ),
    Route(
        "GET",
        "/api/v1/kubectl-port",
        _port_readiness,
        "Whether kubectl can use this bridge",
        PortReadiness,
        details=(
            "`problem` is empty if kubectl can connect through this bridge. Otherwise, `seconds` says how "
            "long the problem has lasted."
        ),
    ),
    Route(
        "PUT",
        "/api/v1/roles/{node}",
        _set_role,
        "Set a node's role",
        dict[str, str],
        RoleWish,
        details='Accepts `{"role": "master"}`. With an operator key, it needs a signed order.',
    ),
    Route(
        "GET",
        _NETWORK,
        _network,
        "The state of a network plugin",
        dict[str, Any],
        details="For `vpn` and `wireguard`, returns `interface`, `address`, `port`, `mtu`, counts, `members`.",
    ),
    Route(
        "POST",
        _NETWORK,
        _order,
        "Send a request to a network plugin",
        dict[str, Any],
        dict[str, Any],
        details=(
            'For the VPN, `{"exit": "…"}` selects an exit node (null: none). `{"peer_add": {…}}` adds a '
            'guest, whose `"allow"` is a list of rules. To give an existing name a new key, add '
            '`"replace": true`. `{"peer_show": {"name": "…"}}` returns a guest\'s settings. Add its '
            '`"private_key"` to either request to get its `file` and its `qr_code`. `{"peer_remove": '
            '{"name": "…"}}` removes a guest. On a bridge, add `"via": NODE` to name the guest\'s node. '
            "The answer for a guest has `warnings`, which maps a code to a text for each thing that will "
            "not work."
        ),
    ),
    Route(
        "GET",
        "/api/v1/doctor",
        _doctor,
        "Health checks, with suggested fixes",
        list[FindingShape],
        details="Returns this agent's findings.",
    ),
    Route(
        "POST",
        "/api/v1/cluster/new-generation",
        _new_generation,
        "Abandon the cluster and elect a new one",
        dict[str, int],
        GenerationWish,
        details=(
            'Accepts `{"force": false}`, returns `{"generation": 2}`. It fails with 409 while a master is '
            'ready, unless you send `"force": true` to a master.'
        ),
    ),
    Route(
        "POST",
        "/api/v1/leave",
        _leave,
        "Remove this machine permanently",
        dict[str, str],
        LeaveWish,
        details=(
            'Accepts `{"force": false}`, returns `{"peer"}`; `phase` becomes `leaving`, then `left`. It '
            "fails with 409 on a master that the cluster needs, unless forced."
        ),
    ),
    Route(
        "POST",
        "/api/v1/cluster/adopt",
        _adopt,
        "Move this node to another cluster",
        dict[str, str],
        ClusterWish,
        details='Moves this node to `{"cluster_id": "…"}`.',
    ),
)
