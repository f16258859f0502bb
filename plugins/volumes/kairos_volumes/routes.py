"""The plugin's routes in the agent's HTTP API. Changes are signed orders, and need no route."""

from __future__ import annotations

import asyncio
from base64 import b64decode
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from starlette.background import BackgroundTask
from starlette.responses import FileResponse, Response

from kairos_app.api.route import Call, Refusal, Route, json_response, read_body
from kairos_core import KairosError, PeerId, ProtocolError
from kairos_core.errors import UnknownServiceError
from kairos_sdk.errors import OperationError, OutageError, is_outage
from kairos_volumes.job import parts_of
from kairos_volumes.settings import NAME

if TYPE_CHECKING:
    from kairos_sdk.blobs.store import Blob
    from kairos_volumes.transfers import Transfers

Document = dict[str, Any]

MASTER_TIME = 9.0
"""Seconds that a request waits for a master. It is below the API client's timeout."""

FETCH_TIME = 20.0
"""Seconds that a request fetches a file. It is below the API client's timeout for that request."""

PROGRESS_TIME = 5.0
"""Seconds that a request waits for the node of a volume."""


async def _volumes(call: Call) -> Response:
    from kairos_volumes.cluster.listing import ask_master  # noqa: PLC0415 - keeps the agent's start fast

    parts = parts_of(call.control.job(NAME))
    query = {"claim": call.query.get("claim", ""), "is_fresh": "cached" not in call.query}
    query["with_pods"] = "pods" in call.query
    try:
        async with asyncio.timeout(MASTER_TIME):
            listing = await ask_master(parts, **query)
    except TimeoutError:
        raise Refusal(503, "no_answer", "no master has listed the volumes in time. See: kairos status") from None
    except OperationError as error:
        if error.__cause__ is None or isinstance(error.__cause__, UnknownServiceError):  # no master was able to try
            raise
        raise Refusal(503, "no_answer", call.control.insert_names(str(error))) from None
    members = {"", *(str(each.peer) for each in parts.host.cluster_members())}
    for volume in listing["volumes"]:  # the master may not know yet that a machine is gone
        if volume.get("is_shared") and volume["unsupported"]:  # several nodes use it
            continue
        volume["is_stranded"] |= volume["machines"].partition(",")[0] not in members
    return json_response(listing)


async def _progress(call: Call) -> Response:
    return await _ask_node(call, "progress")


async def _directory(call: Call) -> Response:
    return await _ask_node(call, "directory")


async def _orders(call: Call) -> Response:
    parts = parts_of(call.control.job(NAME))
    peer = _peer(call)
    try:
        async with asyncio.timeout(PROGRESS_TIME):
            await parts.ask(peer, {"request": "token_orders"})
    except (KairosError, TimeoutError) as error:
        has_refused = isinstance(error, OperationError) and not is_outage(error)  # an order waits for a silent node
        return json_response({"is_ignoring": has_refused})
    return json_response({"is_ignoring": False})


def _peer(call: Call) -> PeerId:
    try:
        return PeerId.parse(call.query.get("peer", ""))
    except ValueError:
        raise Refusal(400, "bad_query", "peer must be a peer ID") from None


async def _ask_node(call: Call, subject: str) -> Response:
    peer = _peer(call)
    request = {"request": subject, "uid": call.query.get("uid", "")}
    try:
        async with asyncio.timeout(PROGRESS_TIME):
            return json_response(await parts_of(call.control.job(NAME)).ask(peer, request))
    except TimeoutError:
        raise Refusal(503, "no_answer", "the node has not answered in time. See: kairos status") from None


async def _backups(call: Call) -> Response:
    from kairos_volumes.outside_claims import newest_entry  # noqa: PLC0415 - keeps the agent's start fast

    body = _body(call)
    claim = body.get("claim", "")
    if not isinstance(claim, str):
        raise Refusal(400, "bad_body", "claim must be NAMESPACE/NAME, or empty")
    found = await _transfers(call).search(claim)
    if body.get("detailed") is not True:
        return json_response(found["backups"])
    return json_response({**found, "outside": newest_entry(parts_of(call.control.job(NAME)).host)})


async def _hand_over(call: Call) -> Response:
    from kairos_volumes.outside_claims import current_claims  # noqa: PLC0415 - keeps the agent's start fast
    from kairos_volumes.record import read_peers  # noqa: PLC0415 - keeps the agent's start fast

    body = _body(call)
    try:
        [peer] = read_peers([body.get("peer")])
    except ProtocolError:
        raise Refusal(400, "bad_body", "peer must be a peer ID") from None
    parts = parts_of(call.control.job(NAME))
    answer: Mapping[str, Any]
    if body.get("is_given_up") is True:  # the machine is not asked, because it may be stolen or hung
        answer = {"state": "unreachable", "reason": "", **await parts.handover.last_copies_on(peer)}
    else:
        answer = await parts.handover.ask(peer, str(body.get("id")), is_trial=body.get("is_trial") is True)
    return json_response({**answer, "outside": sorted(current_claims(parts.host))})


async def _fetch(call: Call) -> Response:
    from kairos_volumes.record import read_peers  # noqa: PLC0415 - keeps the agent's start fast

    parts = parts_of(call.control.job(NAME))
    blob = _blob(call)
    try:
        async with asyncio.timeout(FETCH_TIME):
            if not any([await each.store.is_intact(blob) for each in tuple(parts.stores)]):
                await _transfers(call).blobs.fetch(blob, read_peers(_body(call).get("sources")))
    except TimeoutError:
        return json_response({"done": False, "received": _transfers(call).blobs.store.received(blob)})
    except OutageError as error:
        if _body(call).get("waits") is not True:  # the command has already waited for these sources
            raise
        received = _transfers(call).blobs.store.received(blob)
        return json_response({"done": False, "received": received, "outage": str(error)})
    except ProtocolError:
        raise Refusal(400, "bad_body", "sources must be a list of peer IDs") from None
    return json_response({"done": True})


async def _download(call: Call) -> Response:
    blob = _blob(call)
    own = _transfers(call).blobs.store
    for each in parts_of(call.control.job(NAME)).stores:
        if each.store.has(blob):
            return FileResponse(each.store.path(blob), media_type=_BYTES, background=BackgroundTask(own.remove, blob))
    raise Refusal(404, "not_found", f"this node does not have the file {blob.digest}")


async def _upload(call: Call) -> Response:
    try:
        offset = int(_body(call)["offset"])
        data = b64decode(_body(call)["data"], validate=True)
    except ValueError, LookupError, TypeError, OverflowError:
        raise Refusal(400, "bad_body", "expected an offset, and data in base64") from None
    return json_response({"offset": await _transfers(call).blobs.upload(_blob(call), offset, data)})


async def _delete(call: Call) -> Response:
    _transfers(call).blobs.store.remove(_blob(call))
    return Response(status_code=204)


def _transfers(call: Call) -> Transfers:
    return parts_of(call.control.job(NAME)).transfers


def _body(call: Call) -> Document:
    if not isinstance(body := read_body(call), dict):
        raise Refusal(400, "bad_body", "expected a JSON object")
    return body


def _blob(call: Call) -> Blob:
    from kairos_sdk.blobs.store import Blob  # noqa: PLC0415 - keeps the agent's start fast

    try:
        return Blob(call.parameters["sha256"], int(call.parameters["size"]))
    except ProtocolError, ValueError:
        raise Refusal(400, "bad_path", "expected a SHA-256 in lower-case hexadecimal, and a positive size") from None


_BYTES = "application/octet-stream"
_FILE = "/api/v1/volume-files/{sha256}/{size}"
_BACKUPS = list[Document] | Document

ROUTES = (
    Route(
        "GET",
        "/api/v1/volumes",
        _volumes,
        "The claims, and the state of their backups",
        Document,
        details=(
            "Asks a master for `volumes` and `is_enabled`. `?claim=NAMESPACE/NAME` selects one, and adds "
            "the online `nodes`; `?cached=1` does not read Kubernetes again."
        ),
    ),
    Route(
        "GET",
        "/api/v1/volume-progress",
        _progress,
        "How much of a running backup has arrived",
        Document,
        details=(
            "Asks the node `?peer=` about the running backup of the claim with the `?uid=`. It returns "
            "the bytes that are `done`, their estimated `total` or 0, and `is_waiting`; a `message` while "
            "it waits for memory; or `{}` if nothing is being sent."
        ),
    ),
    Route(
        "GET",
        "/api/v1/volume-directory",
        _directory,
        "Whether a volume's directory has files",
        Document,
        details=(
            "Asks the node `?peer=` about the directory of the claim with the `?uid=`. It returns "
            "`has_files`, and an `id` that changes if the directory is created again; or `{}` if the node "
            "does not have the volume."
        ),
    ),
    Route(
        "GET",
        "/api/v1/volume-orders",
        _orders,
        "Whether a node needs an operator key for orders",
        Document,
        details=(
            "Asks the node `?peer=` whether it follows orders without an operator key. `is_ignoring` is "
            "true if it does not."
        ),
    ),
    Route(
        "POST",
        "/api/v1/volume-backups",
        _backups,
        "Ask the machines for their backups",
        _BACKUPS,
        Document,
        details=(
            'Accepts `{"claim"}`, and returns for each backup its signed `record` and its `holders`, the '
            "machines that store it. Without a claim, it returns the newest backup of each volume. With "
            '`"detailed": true`, the list is under the key `backups`, and the answer also names the '
            "`masters`, the `offline` machines, and the `silent` ones, which are online but did not "
            "answer."
        ),
    ),
    Route(
        "POST",
        "/api/v1/volume-handover",
        _hand_over,
        "Copy a machine's backups to others",
        Document,
        Document,
        details=(
            'Accepts `{"peer", "is_trial", "id"}`, and copies the backups that are stored on the machine '
            "`peer` to other machines. Repeat it while `state` is `working`. It returns the `claims` "
            'whose backups are `lost`, `short` of copies, or still `copying`. With `"is_given_up": true`, '
            "the machine is not asked, and `only` lists the claims whose backups only it holds. "
            "`unconfirmed` lists those whose other holders do not answer, or are leaving."
        ),
    ),
    Route(
        "POST",
        _FILE,
        _fetch,
        "Fetch a file of a volume's backup to this node",
        Document,
        Document,
        details=(
            'Fetches an encrypted file from `{"sources": [PEER]}`. Repeat the request until the answer '
            'has `done`; until then, it has the bytes `received`. With `"waits": true`, unreachable '
            "sources give `outage` instead of an error. GET then downloads the file. PUT uploads "
            '`{"offset", "data"}` in base64, and DELETE removes the upload.'
        ),
    ),
    Route("GET", _FILE, _download, "A fetched file of a volume's backup", is_secret=True, media=_BYTES),
    Route("PUT", _FILE, _upload, "Upload a piece of an exported file", Document, Document, max_body=1 << 20),
    Route("DELETE", _FILE, _delete, "Delete an uploaded file"),
)
