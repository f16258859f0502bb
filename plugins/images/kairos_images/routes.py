"""The plugin's routes in the agent's HTTP API. Tags are signed values, and need no route."""

from __future__ import annotations

from typing import Any

from starlette.responses import Response

from kairos_app.api.route import Call, Refusal, Route, json_response
from kairos_core import ControlError, ProtocolError, TransportError
from kairos_images.job import images_job
from kairos_images.settings import NAME

_Document = dict[str, Any]
_FILE = "/api/v1/image-files/{sha256}/{size}/{offset}"


async def _images(call: Call) -> Response:
    job = images_job(call.control.job(NAME))
    return json_response([] if job.is_unused else job.library().listing())


async def _uses(call: Call) -> Response:
    job = images_job(call.control.job(NAME))
    if job.is_unused:
        return json_response({})
    from kairos_images.masters import NotWatchedError  # noqa: PLC0415 - keeps the agent's start fast

    try:
        users = await job.library().users()
    except NotWatchedError as error:
        raise Refusal(404, "not_found", str(error)) from None
    return json_response({reference: each.to_json() for reference, each in users.items()})


async def _progress(call: Call) -> Response:
    job = images_job(call.control.job(NAME))
    if job.is_unused:
        raise Refusal(404, "not_found", "no image was pushed")
    try:
        return json_response((await job.library().progress(call.parameters["sha256"])).to_json())
    except TransportError as error:
        raise ControlError(str(error)) from None


async def _upload(call: Call) -> Response:
    from kairos_sdk.blobs.store import Blob  # noqa: PLC0415 - keeps the agent's start fast

    try:
        blob = Blob(call.parameters["sha256"], int(call.parameters["size"]))
        offset = int(call.parameters["offset"])
    except ProtocolError, ValueError:
        raise Refusal(400, "bad_request", "expected a SHA-256, a size and an offset") from None
    blobs = images_job(call.control.job(NAME)).library().fetcher.blobs
    return json_response({"offset": await blobs.upload(blob, offset, call.body)})


ROUTES = (
    Route(
        "GET",
        "/api/v1/images",
        _images,
        "The pushed images, and the nodes that hold them",
        list[_Document],
        details=(
            "Lists the pushed images, each with `name`, `state`, `reference`, `size`, `architectures`, "
            "`holders` (the online machines that store it), `held_by` (the peer IDs of all that store it) "
            "and `problems`."
        ),
    ),
    Route(
        "GET",
        "/api/v1/image-uses",
        _uses,
        "The workloads that use each pushed image",
        _Document,
        details=(
            "Asks a master which workloads use each pushed image. For each image `reference`, it returns "
            "the first 20 `workloads`, and their total `count`. It fails with 404 if no master watches "
            "the workloads. `kairos image list --json` has them as `used_by`, or null."
        ),
    ),
    Route(
        "GET",
        "/api/v1/image-progress/{sha256}",
        _progress,
        "How far a node has copied an image",
        _Document,
        details=(
            "Returns the bytes `done` of `total` on the first node that copies the image with this "
            "digest, and whether it `is_waiting` for the connection."
        ),
    ),
    Route(
        "PUT",
        _FILE,
        _upload,
        "Upload a piece of a file of an image",
        _Document,
        bytes,
        max_body=4 << 20,
        details=(
            "Accepts up to 4 MiB of the file as the body, and returns the next `offset`. Nothing serves "
            "the file until a signed tag names it."
        ),
    ),
)
