"""Runs a node's long steps in the background, while another machine asks for the result again and again."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.peers.messages import Message
from kairos_volumes.pods import writers

POLL_TIME = 5.0
"""Seconds that a request waits for its step."""

STOP_TIME = 60.0
"""Seconds that containers may still run after Kubernetes has deleted their pods."""

OUTAGE_WHILE_STOPPED = 120.0
"""Seconds that a move waits for a lost connection while its pods are stopped. They then start on the old node."""


class Steps:
    """The running steps, by name. Leaving the context cancels them."""

    def __init__(self) -> None:
        self._tasks: dict[str, asyncio.Task[Message]] = {}

    async def __aenter__(self) -> None:
        pass

    async def __aexit__(self, *_: object) -> None:
        await self.cancel("")

    async def poll(self, name: str, start: Callable[[], Coroutine[Any, Any, Message]]) -> Message:
        """Start a step unless it runs, and return its result or the state "working". Raises the step's error."""
        task = self._tasks[name] = self._tasks.get(name) or asyncio.create_task(start())
        await asyncio.wait({task}, timeout=POLL_TIME)
        if not task.done() or task.cancelled():
            return {"state": "working"}
        self._tasks.pop(name, None)
        return task.result()

    async def cancel(self, prefix: str) -> None:
        """End the steps whose names start with `prefix`."""
        tasks = [self._tasks.pop(name) for name in list(self._tasks) if name.startswith(prefix)]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def require_stopped(path: str) -> None:
    """Wait until no pod on this machine can write to a directory. Raises OperationError."""
    deadline = time.monotonic() + STOP_TIME
    with disk_errors(f"find the pods that use {path}"):
        while pods := await asyncio.to_thread(writers, Path(path)):
            if time.monotonic() > deadline:
                raise OperationError(f"a pod still writes to {path}, without its claim. Stop it: {min(pods).name}")
            await asyncio.sleep(0.5)
