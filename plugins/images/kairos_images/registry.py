"""A read-only registry on the node's loopback. Source: OCI Distribution Specification, "Pull"."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import NoReturn

from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Route

from kairos_app.api.server import serve_http
from kairos_core import ControlError, KairosError, interface_addresses
from kairos_images.catalog import CURRENT, INDEX, MANIFEST
from kairos_images.fetcher import Fetcher
from kairos_images.settings import PORT
from kairos_sdk.blobs.store import Blob

logger = logging.getLogger(__name__)

HEADER_TIME = 20.0
"""Seconds after which the headers are sent although the file has not arrived. containerd 2 waits 30 s for them."""

LISTEN_AGAIN = 3.0
READ_SIZE = 1 << 20


class Registry:
    """Serves the files that signed tags name. `problem` says why it cannot listen."""

    def __init__(self, fetcher: Fetcher) -> None:
        self._fetcher = fetcher
        self.problem = ""
        routes = [Route("/v2/", lambda _: JSONResponse({})), Route("/v2/{name:path}/{kind}/{reference}", self._pull)]
        only_local = Middleware(TrustedHostMiddleware, allowed_hosts=["localhost", "127.0.0.1"])  # DNS rebinding
        self.app = Starlette(routes=routes, middleware=[only_local])

    async def run(self) -> NoReturn:
        """Listen until cancelled."""
        logging.getLogger("uvicorn.error").addFilter(_is_not_tls_greeting)
        advice = "Pods on this node cannot use pushed images. Stop the program that has the port"
        try:
            while True:
                try:
                    async with AsyncExitStack() as servers:
                        for address in _loopback_addresses():
                            await servers.enter_async_context(serve_http(self.app, address, PORT, advice=advice))
                        self.problem = ""
                        await asyncio.Future()
                except ControlError as error:
                    self.problem = str(error)
                await asyncio.sleep(LISTEN_AGAIN)
        finally:
            self.problem = ""

    def _find(self, name: str, reference: str) -> tuple[Blob, bool] | None:
        """Return the file of a tag or digest in a repository, and whether it is an index."""
        for blob, images in self._fetcher.files.items():
            for image in images:
                is_index = blob == image.files[0]
                (repository, _, tag) = image.name.partition(":")
                is_tagged = is_index and image.state == CURRENT and reference == tag
                if name == repository and (is_tagged or reference == f"sha256:{blob.digest}"):
                    return blob, is_index
        return None

    async def _pull(self, request: Request) -> Response:
        name, kind, reference = (request.path_params[each] for each in ("name", "kind", "reference"))
        if kind not in ("manifests", "blobs") or not (found := self._find(name, reference)):
            code = "BLOB_UNKNOWN" if kind == "blobs" else "MANIFEST_UNKNOWN"
            return _error(404, code, "this image was not pushed. See: kairos image list")
        blob, is_index = found
        manifest_type = INDEX if is_index else MANIFEST
        media = "application/octet-stream" if kind == "blobs" else manifest_type
        headers = {"Docker-Content-Digest": f"sha256:{blob.digest}", "Content-Length": str(blob.size)}
        if request.method == "HEAD":
            return Response(headers=headers, media_type=media)
        try:
            await asyncio.wait_for(self._fetcher.fetch(blob), HEADER_TIME)
        except TimeoutError:
            return StreamingResponse(self._read(blob, is_verified=False), headers=headers, media_type=media)
        except KairosError as error:
            logger.warning("cannot serve the image %s: %s", name, error)
            return _error(503, "UNAVAILABLE", str(error))
        return StreamingResponse(self._read(blob, is_verified=True), headers=headers, media_type=media)

    async def _read(self, blob: Blob, *, is_verified: bool) -> AsyncIterator[bytes]:
        """Yield a file. After a failure, the response is shorter than announced, and the client tries again."""
        try:
            if not is_verified:
                await self._fetcher.fetch(blob)
            with self._fetcher.store.path(blob).open("rb") as file:
                while data := await asyncio.to_thread(file.read, READ_SIZE):
                    yield data
        except (KairosError, OSError) as error:
            logger.warning("cannot serve a file of an image: %s", error)


def _loopback_addresses() -> list[str]:
    """Return the addresses of `localhost`. containerd may try ::1 first, so no other program must answer there."""
    has_ipv6 = any(each.own.ip.is_loopback and each.own.version == 6 for each in interface_addresses())
    return ["127.0.0.1", "::1"] if has_ipv6 else ["127.0.0.1"]


def _error(status: int, code: str, message: str) -> Response:
    return JSONResponse({"errors": [{"code": code, "message": message}]}, status)


def _is_not_tls_greeting(record: logging.LogRecord) -> bool:
    """Hide uvicorn's warning for each pull: containerd tries TLS first, and uses HTTP after the refusal."""
    return not str(record.msg).startswith("Invalid HTTP request received")
