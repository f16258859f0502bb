"""Gets an answer from whichever master can give it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from kairos_core import JobHost, KairosError, PeerId
from kairos_core.cluster.machine_names import safe_name
from kairos_sdk.errors import OperationError

__all__ = ["ask_a_master"]


async def ask_a_master[T](
    host: JobHost,
    ask: Callable[[PeerId], Awaitable[T]],
    purpose: str,
    *,
    masters: Sequence[PeerId] | None = None,
    timeout: float | None = None,
) -> T:
    """Call `ask` for one master after the other, until it raises no KairosError, and return its result.

    `masters` defaults to `host.online_masters()`, which may include this node. `timeout` is the seconds for all of them
    together. When a master has used up its share, the next one is asked as well, and the first answer counts. So give
    no timeout for a request that only one master may carry out.

    Raises OperationError from the error of the first master. `purpose` completes "the master NAME does not".
    """
    if masters is None:
        masters = host.online_masters()
    if not masters:
        raise OperationError("no master is online")
    share = None if timeout is None else timeout / len(masters)
    attempts: list[asyncio.Future[T]] = []
    try:
        async with asyncio.timeout(timeout):
            while len(attempts) < len(masters) or not all(each.done() for each in attempts):
                if len(attempts) < len(masters):
                    attempts.append(asyncio.ensure_future(ask(masters[len(attempts)])))
                running = [each for each in attempts if not each.done()]
                await asyncio.wait(running, timeout=share, return_when=asyncio.FIRST_COMPLETED)
                for each in attempts:
                    if each.done() and not isinstance(each.exception(), KairosError | TimeoutError):
                        return each.result()
    except TimeoutError:
        pass
    finally:
        for each in attempts:
            each.cancel()
        await asyncio.gather(*attempts, return_exceptions=True)
    cause = None if attempts[0].cancelled() else attempts[0].exception()
    reason = cause if isinstance(cause, KairosError) else "it has not answered in time"
    raise OperationError(f"the master {_name_of(host, masters[0])} does not {purpose}: {reason}") from cause


def _name_of(host: JobHost, peer: PeerId) -> str:
    return safe_name(next((each.name for each in host.members() if each.peer == peer), ""), peer)
