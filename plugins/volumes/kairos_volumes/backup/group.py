"""Lets the backups of claims that share a pod wait for each other, so that one freeze covers all of them."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Collection, Iterable

from kairos_volumes.backup.freeze import Freeze


class Barrier[T]:
    """Releases the waiting members when all have arrived or left, or when one has waited for `patience` seconds.

    Each member says whether its files are unchanged. All that are released together get the one result of `release`,
    which is called with their answers. The barrier can then be used again.
    """

    def __init__(self, members: Iterable[str], patience: float, release: Callable[[dict[str, bool]], T]) -> None:
        self.members = set(members)
        self._patience = patience
        self._release = release
        self._arrived: dict[str, bool] = {}
        self._result: asyncio.Future[T] = asyncio.get_running_loop().create_future()

    async def wait(self, member: str, *, is_unchanged: bool = False) -> T:
        """Wait for the other members."""
        result = self._result
        self._arrived[member] = is_unchanged
        self._open_if_complete()
        await asyncio.wait([result], timeout=self._patience)
        if not result.done():
            self._open()
        return result.result()

    def leave(self, member: str) -> None:
        """Let the others go on without a member."""
        self.members.discard(member)
        self._arrived.pop(member, None)
        self._open_if_complete()

    def _open_if_complete(self) -> None:
        if self._arrived and self.members <= self._arrived.keys():
            self._open()

    def _open(self) -> None:
        self._result.set_result(self._release(self._arrived))
        self._arrived = {}
        self._result = asyncio.get_running_loop().create_future()


class Moment:
    """The second pass of the members that were ready together. Each member is the UID of a claim.

    `id` is their common backup ID, or "" for a single claim. It `is_final` unless another claim of the group is still
    in its first pass. It `is_unchanged` if no member has found a change since its last backup.
    """

    def __init__(self, ready: dict[str, bool], freeze: Freeze, patience: float, *, is_final: bool) -> None:
        self.id = secrets.token_hex(4) if len(ready) > 1 else ""
        self.is_final = is_final
        self.is_unchanged = all(ready.values())
        self.freeze = freeze
        self._reading = set(ready)
        self._starting = Barrier(ready, patience, lambda _: None)
        self._ending = Barrier(ready, patience, lambda ended: len(ended) == len(ready) and all(ended.values()))

    async def begin_reading(self, member: str) -> None:
        """Return when the pods are frozen. They are frozen only when the restic of each member is about to read."""
        await self._starting.wait(member)
        await self.freeze.begin()

    async def end_reading(self, member: str) -> None:
        """Thaw the pods if this member was the last one to read."""
        self._starting.leave(member)
        self._reading.discard(member)
        if not self._reading:
            await self.freeze.end()

    async def was_quiet(self, member: str, *, is_unchanged: bool) -> bool:
        """Wait for the end of the second pass. Return True if no file of any member has changed since the first."""
        return await self._ending.wait(member, is_unchanged=is_unchanged)

    async def leave(self, member: str) -> None:
        """Let the others go on without a member, which has finished or failed."""
        self._ending.leave(member)
        await self.end_reading(member)


class Group:
    """One backup of some claims. `new_freeze` prepares a freeze of the pods of the members that it is given.

    A large claim may need days for its first pass. The others then take a backup without it after `patience` seconds,
    and start again, until all are ready together.
    """

    def __init__(
        self, members: Iterable[str], patience: float, new_freeze: Callable[[Collection[str]], Freeze]
    ) -> None:
        self._patience = patience
        self._new_freeze = new_freeze
        self._ready = Barrier(members, patience, self._new_moment)

    async def meet(self, member: str, *, is_unchanged: bool) -> Moment:
        """Wait for the first passes of the other members. Afterwards, the member must leave the moment."""
        return await self._ready.wait(member, is_unchanged=is_unchanged)

    def leave(self, member: str) -> None:
        """Let the others go on without a member, which has finished or failed."""
        self._ready.leave(member)

    def _new_moment(self, ready: dict[str, bool]) -> Moment:
        is_final = self._ready.members <= ready.keys()
        return Moment(ready, self._new_freeze(ready), self._patience, is_final=is_final)
