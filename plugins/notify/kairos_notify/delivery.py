"""Makes an HTTP request in a child process, so that no destination can block the agent or fill its memory."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Any

from kairos_notify.messages import Request
from kairos_sdk.host.processes import run_process

TIME_LIMIT = 30.0
"""Seconds for a request, with the start of Python on a slow machine."""

MAX_RETRY_AFTER = 3600.0
"""The longest pause that a destination can ask for, in seconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """The result of a request. `reason` is empty after a success, and never has any of the server's text."""

    status: int = 0
    reason: str = ""
    retry_after: float = 0.0
    body: str = field(default="", repr=False)

    def documents(self) -> list[dict[str, Any]]:
        """Return the JSON objects in the lines of the body."""
        found = []
        for line in self.body.split("\n"):
            with suppress(ValueError, RecursionError):
                found.append(json.loads(line))
        return [each for each in found if isinstance(each, dict)]


async def perform(request: Request, *, wants_body: bool = False) -> Answer:
    """Make a request. A failure is an answer too."""
    command = (sys.executable, "-P", "-m", "kairos_notify.http_child")
    given = json.dumps(asdict(request) | {"wants_body": wants_body}).encode()
    try:
        _, output, _ = await run_process(*command, stdin=[given], timeout=TIME_LIMIT)
        result = json.loads(output)
    except TimeoutError:
        return Answer(reason="it did not answer in time")
    except OSError, ValueError:
        return Answer(reason="the process that sends could not run")
    if "reason" in result:
        return Answer(reason=result["reason"])
    status = result["status"]
    retry_after = min(result["retry_after"], MAX_RETRY_AFTER) if status in (429, 503) else 0.0
    return Answer(status=status, reason=_reason(status), retry_after=retry_after, body=result.get("body", ""))


def _reason(status: int) -> str:
    if 200 <= status < 300:
        return ""
    if 300 <= status < 400:
        return f"it redirects to another URL (HTTP {status}), which Kairos does not follow"
    if status in (401, 403):
        return f"it needs another password or token (HTTP {status})"
    if status == 429:
        return "it has received too many requests (HTTP 429)"
    return f"it answered with HTTP {status}"
