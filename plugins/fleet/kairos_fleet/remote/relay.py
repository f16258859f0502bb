"""Lets the local agent forward a CLI command's requests to another machine. The agent never sees the operator key."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

from kairos_core import KairosError, PeerId, Stream, TransportError
from kairos_core.cluster.machine_names import safe_name
from kairos_fleet.messages import Message, exchange, receive, send
from kairos_fleet.remote.answer import Answer, Answers
from kairos_sdk.errors import OperationError
from kairos_sdk.text import clean

TIMEOUT = 20.0
"""Seconds that the other machine may take for one reply. It must be below the timeout of the API client."""

IDLE = 30.0
"""Seconds after a command's last message at which its session is closed, since the command may have died."""

MAX_SESSIONS = 64
"""Sessions that may be open at the same time."""

Ask = Callable[[Message], Awaitable[Message]]


class Relay:
    """Forwards this node's API requests for logs and findings to other machines. All methods raise OperationError."""

    def __init__(self, answers: Answers) -> None:
        self.answers = answers
        self._host = answers.host
        self._sessions: dict[str, tuple[Ask, AsyncExitStack]] = {}
        self._expiries: dict[str, asyncio.Task[None]] = {}

    async def open(self, peer: PeerId) -> Message:
        """Connect to another machine. Return the session, the challenge to sign, and this node's peer ID."""
        if len(self._sessions) >= MAX_SESSIONS:
            raise OperationError(f"{MAX_SESSIONS} remote requests are already open. Try again later")
        session = secrets.token_hex(16)
        stack = AsyncExitStack()
        me = self._host.me.peer
        if peer == me:
            answer = Answer(self.answers, me)
            stack.push_async_callback(answer.close)
            challenge = answer.challenge
            self._sessions[session] = (answer.ask, stack)
        else:
            name = next((safe_name(each.name, peer) for each in self._host.members() if each.peer == peer), peer.short)
            async with _in_time(f"cannot connect to the agent of {name}, which may be restarting: "):
                reply, stream = await stack.enter_async_context(exchange(self._host, peer, {"request": "remote"}))
            challenge = clean(reply.get("challenge"))
            self._sessions[session] = (partial(_ask, stream), stack)
        self._expiries[session] = asyncio.create_task(self._expire(session))
        return {"session": session, "challenge": challenge, "caller": str(me)}

    async def ask(self, session: str, message: Message) -> Message:
        """Send a message, and return the machine's reply. The last page or an error closes the session."""
        if session not in self._expiries or session not in self._sessions:
            raise OperationError("the request to the remote machine has ended. Run the command again")
        self._expiries.pop(session).cancel()  # this also refuses a second message before the reply
        page: Message = {"done": True}
        try:
            async with _in_time():
                page = await self._sessions[session][0](message)
            return page
        finally:
            if page.get("done"):
                await self.close(session)
            elif session in self._sessions:
                self._expiries[session] = asyncio.create_task(self._expire(session))

    async def close(self, session: str) -> None:
        """End a session, if it is still open."""
        if expiry := self._expiries.pop(session, None):
            expiry.cancel()
        if found := self._sessions.pop(session, None):
            await found[1].aclose()

    async def _expire(self, session: str) -> None:
        await asyncio.sleep(IDLE)
        await self._sessions.pop(session)[1].aclose()
        self._expiries.pop(session, None)


async def _ask(stream: Stream, message: Message) -> Message:
    await send(stream, message)
    reply = await receive(stream)
    if "error" in reply:
        raise OperationError(clean(reply["error"], 500))
    return reply


@asynccontextmanager
async def _in_time(prefix: str = "") -> AsyncIterator[None]:
    """Limit the time of a request, and raise OperationError for its errors. `prefix` precedes a connection error."""
    try:
        async with asyncio.timeout(TIMEOUT):
            yield
    except TimeoutError:
        raise OperationError(f"{prefix}the remote machine has not answered for {TIMEOUT:.0f} s") from None
    except TransportError as error:
        raise OperationError(f"{prefix}{error}") from None
    except KairosError as error:
        raise OperationError(str(error)) from None
