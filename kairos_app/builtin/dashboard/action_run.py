"""Takes an action of the dashboard from its confirmed plan to its result, and keeps the output for later readers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

from kairos_app.api.client import ApiClient, NoAnswerError
from kairos_app.api.sse import encode_event
from kairos_app.builtin.dashboard.command_run import CommandRun
from kairos_core import DashboardAction, KairosError

TIME_LIMIT = 7200.0
"""Seconds after which a command is interrupted, or the wait for its result ends."""

POLL_INTERVAL = 1.0
"""Seconds between two checks of the work that a command has left behind."""

_CHANGED = "The plan differs from the plan that you confirmed, so nothing was changed. Review the new plan."


class State(StrEnum):
    """What is known of an action."""

    RUNNING = "running"
    WAITING = "waiting"  # the command has ended, but the machines have not done their part yet
    FINISHED = "finished"
    FAILED = "failed"
    OUTDATED = "outdated"  # the plan has changed since the confirmation, so nothing was done
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """An action with valid `values`, and the command's `arguments` for them. `plan` is the confirmed plan's digest."""

    id: str
    title: str
    action: DashboardAction
    values: Mapping[str, str]
    arguments: Sequence[str]
    is_dry_run: bool
    plan: str

    @property
    def is_read_only(self) -> bool:
        """True if the run changes nothing, so that it may stop when its reader leaves."""
        return self.is_dry_run or self.action.is_read_only


class ActionRun:
    """One action or dry run, which starts at once. `has_contact` tells whether the bridge reaches the cluster."""

    def __init__(self, request: Request, socket: Path, has_contact: Callable[[], bool]) -> None:
        self.request = request
        self.state = State.RUNNING
        self._socket = socket
        self._has_contact = has_contact
        self._message = ""
        self._events: list[dict[str, Any]] = []
        self._has_news = asyncio.Event()
        self._end: dict[str, Any] = {"exit": 1, "plan": ""}
        self.task = asyncio.create_task(self._run())

    def describe(self) -> dict[str, str]:
        """Return the run's entry in the API's list."""
        return {"id": self.request.id, "title": self.request.title, "state": self.state, "message": self._message}

    async def events(self) -> AsyncIterator[bytes]:
        """Yield the server-sent events, from the first to the last. A read-only run stops when its reader leaves."""
        position = 0
        event: dict[str, Any] = {}
        try:
            while "exit" not in event:
                if position == len(self._events):
                    await self._has_news.wait()
                event = self._events[position]
                position += 1
                yield encode_event("action", event)
        finally:
            if self.request.is_read_only:
                self.task.cancel()

    async def _run(self) -> None:
        self._emit({"command": self._command(self._show, is_dry_run=self.request.is_dry_run).command})
        state = State.UNKNOWN
        try:
            async with asyncio.timeout(TIME_LIMIT):
                state = await self._complete()
        except TimeoutError:
            self._show([f"The command was stopped after {TIME_LIMIT / 60:.0f} min. The cluster may continue its work."])
        except OSError as error:
            self._show([f"Cannot run the command: {error.strerror}."])
            state = State.FAILED
        finally:
            self.state = state
            self._message = ""
            self._emit({**self._end, "state": state})

    async def _complete(self) -> State:
        request = self.request
        action = request.action
        is_confirmed = not request.is_dry_run
        if is_confirmed and action.has_plan and not await self._has_same_plan():
            self._show([_CHANGED])
            return State.OUTDATED
        command = self._command(self._show, is_dry_run=request.is_dry_run)
        code = await command.complete(request.plan if is_confirmed and action.checks_plan else None)
        self._end["plan"] = command.plan
        if command.has_declined:
            self._show([_CHANGED])
            return State.OUTDATED
        if code != 0:
            self._end["exit"] = code
            is_killed = code < 0
            return State.UNKNOWN if is_killed or not self._has_contact() else State.FAILED
        state = await self._follow() if is_confirmed else State.FINISHED
        if state is State.FINISHED:
            self._end["exit"] = 0
        return state

    async def _has_same_plan(self) -> bool:
        """Repeat the dry run, because the user may have looked at the plan for hours. Show it only if it differs."""
        lines: list[str] = []
        command = self._command(lines.extend, is_dry_run=True)
        if await command.complete() == 0 and command.plan == self.request.plan:
            return True
        self._show(lines)
        return False

    async def _follow(self) -> State:
        """Wait for the work that the command has only ordered."""
        follow = self.request.action.follow
        if follow is None:
            return State.FINISHED
        steps = follow(ApiClient(f"unix://{self._socket}").get, self.request.values)
        try:
            while (message := await asyncio.to_thread(next, steps, None)) is not None:
                if (State.WAITING, message) != (self.state, self._message):
                    self.state = State.WAITING
                    self._message = message
                    self._emit({"state": self.state, "message": message})
                await asyncio.sleep(POLL_INTERVAL)
        except KairosError as error:
            self._show([f"Error: {error}"])
            return State.UNKNOWN if isinstance(error, NoAnswerError) else State.FAILED
        return State.FINISHED

    def _command(self, show: Callable[[list[str]], None], *, is_dry_run: bool) -> CommandRun:
        action = self.request.action
        arguments = list(self.request.arguments)
        # The dry run gets --yes too, so that its plan includes what the command then does unasked.
        if action.has_plan and not action.checks_plan:
            arguments.append("--yes")
        if is_dry_run:
            arguments.append("--dry-run")
        return CommandRun(arguments, self._socket, show)

    def _show(self, lines: list[str]) -> None:
        self._emit({"lines": lines})

    def _emit(self, event: dict[str, Any]) -> None:
        self._events.append(event)
        self._has_news.set()
        self._has_news = asyncio.Event()
