"""The plugin's routes in the agent's HTTP API. A long operation answers `{"done": false}`; the client asks again."""

from __future__ import annotations

import asyncio
import os
from base64 import b64decode
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from starlette.responses import FileResponse, Response

from kairos_app.api.route import Call, Refusal, Route, json_response, read_body
from kairos_core import PeerId, ProtocolError, TransportError
from kairos_fleet.job import fleet_of
from kairos_fleet.restore.job import RestoreJob
from kairos_fleet.restore_requests import TOPIC, Progress
from kairos_sdk.errors import OperationError

if TYPE_CHECKING:
    from kairos_fleet.backup.record import Listed
    from kairos_sdk.blobs.store import Blob

Document = dict[str, Any]

_VERSIONS = ("arch", "engine", "kubernetes", "minor_upgrade_problem")


async def _list(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    backups = fleet.backups
    listed = [_document(each) for each in await backups.listing()]
    offsite = fleet.backup_status.outside_copy().to_json()
    paths = [os.path.abspath(each) for each in backups.host.config_paths]  # noqa: ASYNC240 - reads no file
    return json_response(
        {"scope": backups.holdings.scope, "backups": listed, "offsite": offsite, "config_paths": paths}
    )


async def _create(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    body = _body(call, operation=str, after=int, signature=str)

    async def create() -> str:
        is_manual = body.get("is_manual") is not False
        accepts = body.get("accept") is True
        return (await fleet.backups.request(body["after"], body["signature"], is_manual=is_manual, accepts=accepts)).id

    return json_response(await fleet.poll(f"create {body['operation']}", create))


async def _fetch(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    body = _body(call, operation=str)

    async def fetch() -> None:
        listed = await _find(call)
        await fleet.backups.fetch(listed.record.blob, listed.copies)

    return json_response(await fleet.poll(f"fetch {body['operation']}", fetch))


async def _verify(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    body = _body(call, operation=str)

    async def verify() -> list[tuple[str, str]]:
        return await fleet.backups.check_copies(await _find(call))

    return json_response(await fleet.poll(f"verify {body['operation']}", verify))


async def _download(call: Call) -> Response:
    path = (await fleet_of(call.control)).blobs.store.path(_blob(call, 1))
    if not path.is_file():
        raise Refusal(404, "not_found", f"this node does not have the file {path.name}")
    return FileResponse(path, media_type="application/octet-stream")


async def _upload(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    body = _body(call, size=int, offset=int, data=str)
    try:
        data = b64decode(body["data"], validate=True)
    except ValueError:
        raise Refusal(400, "bad_body", "data is not valid base64") from None
    offset = await fleet.blobs.upload(_blob(call, body["size"]), body["offset"], data)
    return json_response({"offset": offset, "peer": str(fleet.host.me.peer)})


async def _fetch_blob(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    blob = _blob(call, _body(call, size=int)["size"])

    async def fetch() -> str:
        try:
            await fleet.blobs.fetch(blob, [each.peer for each in fleet.host.members() if each.alive])
        except OperationError as error:
            return str(error)
        return ""

    return json_response(await fleet.poll(f"blob {blob.digest}", fetch))


async def _downloads(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    name = call.parameters["peer"]
    try:
        peer = fleet.host.me.peer if name == "me" else PeerId.parse(name)
    except ValueError:
        raise Refusal(400, "bad_path", "expected a peer ID, or me") from None
    try:
        return json_response((await fleet.blobs.downloads_of(peer)).to_json())
    except TransportError as error:
        raise OperationError(str(error)) from None


async def _rebuild_task(call: Call) -> Response:
    from kairos_fleet.messages import ask  # noqa: PLC0415 - keeps the agent's start fast

    fleet = await fleet_of(call.control)
    body = _body(call, peer=str, text=str, signature=str)
    try:
        peer = PeerId.parse(body["peer"])
    except ValueError:
        raise Refusal(400, "bad_body", "peer is not a valid peer ID") from None
    if peer == fleet.host.me.peer:
        return json_response(await fleet.run_rebuild_task(body))
    return json_response(await ask(fleet.host, peer, {**body, "request": "rebuild-task"}))


async def _inventory(call: Call) -> Response:
    machines = (await fleet_of(call.control)).inventory.machines()
    return json_response({str(peer): asdict(each) for peer, each in machines.items()})


async def _key_holders(call: Call) -> Response:
    return json_response({"machines": (await fleet_of(call.control)).key_holders.rows()})


async def _usage(call: Call) -> Response:
    from kairos_fleet.inventory.usage import MAX_PEERS  # noqa: PLC0415 - keeps the agent's start fast

    texts = call.query.get("peers", "").split(",")
    try:
        peers = [PeerId.parse(text) for text in texts] if len(texts) <= MAX_PEERS else []
    except ValueError:
        peers = []
    if not peers:
        raise Refusal(400, "bad_query", f"expected ?peers= with 1 to {MAX_PEERS} peer IDs, separated by commas")
    usage = (await fleet_of(call.control)).usage
    return json_response(dict(zip(map(str, peers), await asyncio.gather(*map(usage.of, peers)), strict=True)))


async def _open_remote(call: Call) -> Response:
    try:
        peer = PeerId.parse(read_body(call)["peer"])
    except KeyError, TypeError, ValueError, AttributeError:
        raise Refusal(400, "bad_body", "expected a JSON object with: peer (a peer ID)") from None
    return json_response(await (await fleet_of(call.control)).remote.open(peer))


async def _ask_remote(call: Call) -> Response:
    if not isinstance(message := read_body(call), dict):
        raise Refusal(400, "bad_body", "expected a JSON object")
    return json_response(await (await fleet_of(call.control)).remote.ask(call.parameters["session"], message))


async def _close_remote(call: Call) -> Response:
    await (await fleet_of(call.control)).remote.close(call.parameters["session"])
    return Response(status_code=204)


async def _rollouts(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    view = fleet.rollouts.view()
    inventories = fleet.inventory.machines()
    members = fleet.host.cluster_members()
    sites = {each.peer: each.site for each in members}
    reports = fleet.host.cluster_entries("reports")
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
    # The commands of 0.8.0 read these fields from places of their own.
    waiting = [each["id"] for each in rollouts if each.pop("is_waiting")]
    skip_commands = {each["id"]: each.pop("skip_command") for each in rollouts}
    return json_response(
        {
            "cluster": fleet.host.me.cluster,
            "machines": machines,
            # A command fails on a machine with an unknown key.
            "addresses": {str(each.peer): each.address for each in members if each.peer in view.names},
            "rollouts": rollouts,
            "waiting": waiting,
            "skip_commands": skip_commands,
            "definition": fleet.definitions.with_kept_files().to_json(),
            "differences": [each.to_json() for each in fleet.definitions.differences()],
            "away": [each.name for each in members if not fleet.host.is_member(each.peer)],
            "successors": {str(old): str(each.peer) for each in members for old in each.predecessors},
        }
    )


async def _plan_drain(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    body = read_body(call)
    try:
        name = f"drain plan {body['operation']}"
        peers = [PeerId.parse(each) for each in body["peers"]]
    except KeyError, TypeError, ValueError, AttributeError:
        raise Refusal(400, "bad_body", "expected a JSON object with: operation (str), peers (list of IDs)") from None
    return json_response(await fleet.poll(name, lambda: fleet.drain_losses.describe(peers)))


async def _masters(call: Call) -> Response:
    job = call.control.job("fleet-restore")
    if not isinstance(job, RestoreJob) or (host := job.host) is None:
        raise Refusal(409, "no_job", "this agent does not run the job 'fleet-restore'. See: p2p.plugins.jobs")
    if (cluster := host.cluster) is None:
        raise Refusal(409, "no_cluster", "this node does not know its cluster yet. See: kairos status")
    sites = {member.peer: member.site for member in host.cluster_members()}
    published = host.cluster_entries(TOPIC)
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
        for each in call.control.machines()
        if each.kind == "node"
    ]
    head = {"id": cluster.id, "generation": cluster.generation, "is_paused": cluster.is_paused}
    return json_response(head | {"master_peers": sorted(map(str, cluster.masters)), "machines": machines})


async def _candidates(call: Call) -> Response:
    fleet = await fleet_of(call.control)
    seen = fleet.backups.announcements
    known = {row["peer"] for row in fleet.key_holders.rows()}
    known.update(str(peer) for record in seen.newest.values() for peer in record.holders)
    known.update(str(each.peer) for each in fleet.host.cluster_members() if fleet.host.has_join_token(each.peer))
    return json_response({"peers": sorted(known)})


async def _find(call: Call) -> Listed:
    for listed in await (await fleet_of(call.control)).backups.listing():
        if listed.record.id == call.parameters["id"]:
            return listed
    raise Refusal(404, "not_found", f"there is no backup {call.parameters['id']!a}", "See: kairos backup list")


def _blob(call: Call, size: int) -> Blob:
    from kairos_sdk.blobs.store import Blob  # noqa: PLC0415 - keeps the agent's start fast

    try:
        return Blob(call.parameters["sha256"], size)
    except ProtocolError:
        raise Refusal(400, "bad_path", "expected a SHA-256 in lower-case hexadecimal, and a positive size") from None


def _body(call: Call, **types: type) -> Document:
    body = read_body(call)
    if not isinstance(body, dict) or any(type(body.get(name)) is not kind for name, kind in types.items()):
        expected = ", ".join(f"{name} ({kind.__name__})" for name, kind in types.items())
        raise Refusal(400, "bad_body", f"expected a JSON object with: {expected}")
    return body


def _document(listed: Listed) -> Document:
    record = listed.record
    return {
        "id": record.id,
        "time": record.time,
        "size": record.blob.size,
        "sha256": record.blob.digest,
        "snapshot": record.snapshot.to_json(),
        "is_manual": record.is_manual,
        "before_break": record.data_break.id if record.data_break else "",
        "copies": [{"peer": str(peer), "name": name} for peer, name in zip(listed.copies, listed.names, strict=True)],
        "record": record.to_json(),
    }


_BYTES = "application/octet-stream"

ROUTES = (
    Route("GET", "/api/v1/backups", _list, "The backups, newest first", Document),
    Route(
        "POST",
        "/api/v1/backups",
        _create,
        "Take a backup",
        Document,
        Document,
        details=(
            'Accepts `{"operation": ID}`, with an ID of your choice, and answers within 5 s. While the '
            'answer is `{"done": false}`, send the same request again. The backup counts as one from '
            '`kairos backup create`, unless the request has `"is_manual": false`. `"accept": true` is its `--accept`.'
        ),
    ),
    Route("POST", "/api/v1/backups/{id}/fetch", _fetch, "Fetch a backup to this node", Document, Document),
    Route("POST", "/api/v1/backups/{id}/verify", _verify, "Check each copy of a backup", Document, Document),
    Route("GET", "/api/v1/blobs/{sha256}", _download, "A file on this node", is_secret=True, media=_BYTES),
    Route("POST", "/api/v1/blobs/{sha256}/fetch", _fetch_blob, "Fetch a file to this node", Document, Document),
    Route(
        "GET",
        "/api/v1/fleet/downloads/{peer}",
        _downloads,
        "The progress of a machine's downloads",
        Document,
        details=(
            "Asks a machine, or `me`, for the bytes `done` of `total` in its downloads of backups and "
            "upgrades, and whether it `is_waiting` for the connection. A `message` says that it waits for "
            "memory."
        ),
    ),
    Route("GET", "/api/v1/inventory", _inventory, "What each machine runs, by peer ID", Document),
    Route("GET", "/api/v1/key-holders", _key_holders, "The machines that have or had the cluster's keys", Document),
    Route(
        "GET",
        "/api/v1/usage",
        _usage,
        "The current resource usage of machines",
        Document,
        details=(
            "`?peers=ID,ID` (up to 32): asks these machines for uptime, CPU, memory, disk, traffic, pods "
            "and Node conditions."
        ),
    ),
    Route(
        "PUT",
        "/api/v1/blobs/{sha256}",
        _upload,
        "Upload a piece of a file",
        Document,
        Document,
        max_body=1 << 20,
        details="Uploads a piece of a file; the body may have 1 MiB.",
    ),
)

REMOTE_ROUTES = (
    Route(
        "POST",
        "/api/v1/remote",
        _open_remote,
        "Begin a request to another machine",
        Document,
        Document,
        details=(
            'Begins a request for another machine\'s log, findings or own settings: `{"peer"}`; returns a '
            "`session`, and a `challenge` to sign."
        ),
    ),
    Route(
        "POST",
        "/api/v1/remote/{session}",
        _ask_remote,
        "Read the next page of the answer",
        Document,
        Document,
        details=(
            "Accepts the signed query in the first request, and `{}` in later ones. It returns the next "
            "`items`, and `done`."
        ),
    ),
    Route("DELETE", "/api/v1/remote/{session}", _close_remote, "End the request"),
)

ROLLOUT_ROUTES = (
    Route("GET", "/api/v1/rollouts", _rollouts, "The last rollout of each kind", Document),
    Route(
        "POST",
        "/api/v1/rollouts/drain-plan",
        _plan_drain,
        "What draining machines would delete",
        Document,
        Document,
        details=(
            'Accepts `{"operation": ID, "peers": [PEER]}`. Repeat the request until the answer has '
            "`done`. `result` then has the lines that say what drains delete."
        ),
    ),
)

RESTORE_ROUTES = (
    Route("GET", "/api/v1/fleet/masters", _masters, "The masters, and the progress of a restore", Document),
    Route("GET", "/api/v1/fleet/candidates", _candidates, "The machines that a master has seen", Document),
    Route("POST", "/api/v1/fleet/rebuild-tasks", _rebuild_task, "Send a signed task of a rebuild", Document, Document),
)
