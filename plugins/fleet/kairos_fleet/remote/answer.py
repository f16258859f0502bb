"""Checks the operator's signature on a request to this machine, and answers it page by page."""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
import time
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from typing import Any

from kairos_core import JobHost, KairosError, PeerId, Stream
from kairos_core.cluster.machine_names import safe_name
from kairos_core.net.rate_limit import RateLimiter
from kairos_fleet.etcd.member import repair
from kairos_fleet.etcd.space import read_space
from kairos_fleet.etcd.watch import EtcdWatch
from kairos_fleet.messages import Message, receive, send
from kairos_fleet.remote import sources
from kairos_fleet.remote.request import REPAIRS, Query, to_sign
from kairos_fleet.settings import WHY_REFUSED
from kairos_sdk.errors import OperationError

logger = logging.getLogger(__name__)

PAGE_WAIT = 3.0
"""Seconds that a page waits for its first item."""

PAGE_BYTES = 100_000
"""Bytes at which a page is full."""

READ_AHEAD = 500
"""Items that are read before the command asks for them. Then reading waits, so a slow command costs no more memory."""

LONGEST_ANSWER = 3600.0
"""Seconds for which one signature lets a caller follow a log."""

MAX_RUNNING = {"logs": 8, "doctor": 2, "restart": 1, "settings": 2}
"""Requests that this machine answers at the same time. Each runs a program."""


class Answers:
    """Answers the operator's requests for logs and findings. `accepts` lists the request types that are allowed."""

    def __init__(self, host: JobHost, accepts: tuple[str, ...], etcd: EtcdWatch | None = None) -> None:
        self.host = host
        self._accepts = accepts
        self._etcd = etcd
        self.running: Counter[str] = Counter()
        self._refusals = RateLimiter(rate=0.1, burst=10)  # so that a member cannot fill the log

    async def serve(self, stream: Stream) -> None:
        """Answer one request of a peer. Raises KairosError, also if the peer stops asking for pages."""
        answer = Answer(self, stream.peer)
        try:
            page: Message = {"challenge": answer.challenge}
            await send(stream, page)
            while not page.get("done"):
                await send(stream, page := await answer.ask(await receive(stream)))
        finally:
            await answer.close()

    def read(self, query: Query) -> AsyncGenerator[Any]:
        """Yield the items of the answer to an authorized query. Raises KairosError."""
        return self._repair(query.subject) if query.subject in REPAIRS else sources.read(self.host, query)

    async def _repair(self, step: str) -> AsyncGenerator[Any]:
        result = await repair(self.host, step)
        if self._etcd is not None:
            self._etcd.report(read_space(result.get("after")))
        yield result

    def authorize(self, caller: PeerId, challenge: str, message: Message) -> Query:
        """Verify the operator's signature on a request, log its sender, and return its query. Raises OperationError."""
        name = next((safe_name(each.name, caller) for each in self.host.members() if each.peer == caller), "a member")
        try:
            query = self._check(caller, challenge, message)
        except OperationError as error:
            if self._refusals.allow(caller, time.monotonic()):
                logger.warning("refused a remote request from %s (%s): %s", name, caller, error)
            raise
        # The access must also be recorded with `p2p.loglevel: warn`.
        level = logging.INFO if logger.isEnabledFor(logging.INFO) else logging.WARNING
        logger.log(level, "the operator reads %s from %s (%s)", query, name, caller)
        return query

    def _check(self, caller: PeerId, challenge: str, message: Message) -> Query:
        text = str(message.get("query"))
        signature = b""
        with suppress(TypeError, ValueError):
            signature = bytes.fromhex(message.get("signature", ""))
        is_signed = self.host.is_signed(to_sign(self.host.me.peer, caller, challenge, text), signature)
        is_repair = self.host.operator is None and text in (Query(subject=each).encode() for each in REPAIRS)
        if not (is_signed or is_repair):
            raise OperationError("the request is not signed with the operator key that this machine trusts")
        query = Query.decode(text)
        for ability in query.abilities:
            if ability not in self._accepts:
                raise OperationError(f"the machine refuses this request: {WHY_REFUSED.format(ability)}")
        if self.running[query.abilities[0]] >= MAX_RUNNING[query.abilities[0]]:
            raise OperationError("the machine is answering too many such requests. Try again later")
        return query


class Answer:
    """Answers one request for logs or findings. The caller must close this object after any error.

    The request's signature must cover the random value `challenge`.
    """

    def __init__(self, answers: Answers, caller: PeerId) -> None:
        self.challenge = secrets.token_hex(32)
        self._answers = answers
        self._caller = caller
        self._items: asyncio.Queue[Any] = asyncio.Queue(READ_AHEAD)  # ends with None or an error
        self._reader: asyncio.Task[None] | None = None
        self._error: OperationError | None = None

    async def ask(self, message: Message) -> Message:
        """Return the next page of log lines or findings, which may be empty. Raises OperationError."""
        if self._reader is None:
            query = self._answers.authorize(self._caller, self.challenge, message)
            running = self._answers.running
            running.update(query.abilities[:1])
            self._reader = asyncio.create_task(self._read(query))
            self._reader.add_done_callback(lambda _: running.subtract(query.abilities[:1]))
        if self._error:
            raise self._error
        items: list[Any] = []
        size = 0
        with suppress(TimeoutError):
            async with asyncio.timeout(PAGE_WAIT):
                while size < PAGE_BYTES and not (items and self._items.empty()):
                    if (item := await self._items.get()) is None:
                        return {"items": items, "done": True}
                    if isinstance(item, OperationError):
                        self._error = item
                        break
                    items.append(item)
                    size += len(json.dumps(item))
        return {"items": items, "done": False}

    async def close(self) -> None:
        """Stop reading logs or findings, and end the child process that reads them."""
        if self._reader is not None:
            self._reader.cancel()
            await asyncio.wait([self._reader])

    async def _read(self, query: Query) -> None:
        host = self._answers.host
        end = None
        try:
            async with asyncio.timeout(LONGEST_ANSWER), aclosing(self._answers.read(query)) as items:
                async for item in items:
                    await self._items.put(item)
        except TimeoutError:
            end = OperationError(
                f"the request reached its time limit of {LONGEST_ANSWER / 60:.0f} min. Run the command again"
            )
        except KairosError as error:
            end = OperationError(host.redact(str(error))[:500])
        except Exception:  # a bug must not leave the caller waiting
            logger.exception("cannot read %s", query)
            end = OperationError("the request failed on the remote machine. See its agent's log")
        await self._items.put(end)
