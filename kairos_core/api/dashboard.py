"""The page for a browser, at `/`: static files that read the API like any other client.

The page holds no data and no secret, so it needs no token. What it shows comes from machines that may lie: its scripts
treat all of that as text, and the content security policy stops whatever would run or load anything else.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

_FILES = Path(__file__).with_name("web")
_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
INDEX = "/"

POLICY = "; ".join((
    "default-src 'none'",
    "script-src 'self'",
    "style-src 'self'",
    "img-src data:",
    "connect-src 'self'",
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
))  # fmt: skip


def page_routes() -> Iterator[Route]:
    """Yield a route for each file of the page."""
    for file in sorted(_FILES.iterdir()):
        if file.suffix in _TYPES:
            yield Route(INDEX if file.name == "index.html" else f"/{file.name}", _responder(file), methods=["GET"])


def _responder(file: Path) -> Callable[[Request], Awaitable[Response]]:
    async def respond(_request: Request) -> Response:
        response = Response(_content(file), media_type=_TYPES[file.suffix])
        response.headers["Content-Security-Policy"] = POLICY
        response.headers["Referrer-Policy"] = "no-referrer"
        return response

    return respond


def _content(file: Path) -> bytes:
    """Read a file, 12 kB at most: it takes less time than to ask a thread for it."""
    return file.read_bytes()
