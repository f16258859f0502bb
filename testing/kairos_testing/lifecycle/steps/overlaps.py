"""Steps that start a second operation at a random moment of a rollout, or of a volume's move.

The second command succeeds, or is refused with advice and succeeds once the first operation has ended. The first one
completes, or says why it has not. A step's fault strikes afterwards, so that it excuses no failure.

The second command must warn of the first operation, as "Work in progress" in docs/reference/cli.md says.
"""

from __future__ import annotations

import asyncio
import json
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Mapping

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.model import Contents, Violation
from kairos_testing.lifecycle.observation import Row
from kairos_testing.lifecycle.steps import backups, volumes
from kairos_testing.lifecycle.steps.masters import future_masters
from kairos_testing.lifecycle.steps.objects import create_object
from kairos_testing.lifecycle.steps.rollouts import Change, record_change, settings_change, upgrade_change
from kairos_testing.lifecycle.terminal import Outcome, last_line
from kairos_testing.lifecycle.volume_recovery import make_room, require_recovered
from kairos_testing.lifecycle.world import World

LOOK = 0.2
"""Seconds between two looks for the right moment. The move of a small volume takes only a few."""

_DELAYS = (0.0, 0.0, 0.3, 1.0, 2.0)
_WARNING = "Warning: other work is in progress"


class First(ABC):
    """The operation that is under way. A variant prepares what it needs, calls `begin`, and then `overlap`."""

    activity: str
    """Its kind in the status' list of the work in progress."""

    def __init__(self, world: World) -> None:
        self.world = world

    @abstractmethod
    async def begin(self, host: Host | None = None) -> None:
        """Start it, and return at a random moment. `host` is the machine that the second operation concerns."""

    @abstractmethod
    async def finish(self) -> None:
        """Wait until it has ended. This may be called again. Raises Violation."""

    async def overlap(self, *words: str, warns_for: Collection[Host] = (), has_dry_run: bool = False) -> str:
        """Run the second command until it succeeds, and return its output. Raises Violation.

        It must name the first operation if that runs on one of the machines `warns_for`.
        """
        if has_dry_run:  # the real command may outlast the first operation, and then need not have seen it
            await self._attempt((*words, "--dry-run"), warns_for)
        outcome = await self._attempt(words, warns_for)
        if not outcome.code:
            return outcome.text
        if "kairos " not in last_line(outcome.text):
            raise Violation(f"`{outcome.line}` has failed without advice: {last_line(outcome.text)}")
        await self.finish()
        await self.world.until("a master is ready", self.world.has_ready_master)
        return await self.world.terminal.run(*words)

    async def listed(self) -> list[Row]:
        """Return its entries in the list of the work in progress."""
        status = await self.world.laptop.get("status") or {"activities": []}
        return [each for each in status["activities"] if each["kind"] == self.activity]

    async def _attempt(self, words: tuple[str, ...], warns_for: Collection[Host]) -> Outcome:
        names = {host.name for host in warns_for}
        peers = {each["peer"] for each in await self.world.members() if each["name"] in names}
        before = {each["title"] for each in await self.listed() if peers.intersection(each["machines"])}
        outcome = await self.world.terminal.attempt(*words)
        lasting = before & {each["title"] for each in await self.listed()}
        if lasting and not outcome.code and _WARNING not in outcome.text:
            raise Violation(f"`{outcome.line}` has not warned of: {', '.join(lasting)}")
        return outcome


class Rollout(First):
    """An upgrade of Kubernetes, or a change of the settings of all machines."""

    activity = "rollout"
    change: Change
    before: Contents
    is_over = False

    async def begin(self, host: Host | None = None) -> None:
        world = self.world
        self.before = world.model.contents
        self.change = await _any_change(world)
        await world.terminal.run(*self.change.words, "--no-wait")
        record_change(world, self.change)
        if not await self.listed():
            raise Violation("the status does not list the rollout that has just begun")
        awaited = world.random.choice([None, world.random.choice(world.live), host or world.live[0]])

        async def has_turn() -> bool:
            rollout = await world.rollout(self.change.kind)
            if awaited is None or rollout is None or rollout["status"] != "running":
                return True
            steps = {row["name"]: row["step"] for row in rollout["machines"]}
            return steps.get(awaited.name) in ("draining", "applying", "done")

        for _ in range(int(world.longest_wait / LOOK)):
            if await has_turn():
                break
            await asyncio.sleep(LOOK)
        await asyncio.sleep(world.random.choice(_DELAYS))
        world.terminal.note(f"  meanwhile: {'; '.join(each['message'] for each in await self.listed())}")

    async def finish(self) -> None:
        if self.is_over:
            return
        self.is_over = True
        kind = self.change.kind
        outcome = await self.world.terminal.attempt("rollout", "status", kind, "--watch")
        if outcome.code and "kairos rollout resume" in last_line(outcome.text):
            outcome = await self.world.terminal.attempt("rollout", "resume", kind)
        outcome.require_success()


class Move(First):
    """The move of a volume, whose command waits in another terminal. `places` are where the volume may end up."""

    activity = "volume-move"
    _ending: asyncio.Task[Outcome] | None = None

    def __init__(self, world: World, claim: str, source: Host, target: Host) -> None:
        super().__init__(world)
        self.claim = claim
        self.source = source
        self.target = target
        self.places: list[Host] = []
        self.written = volumes.write_number(world, claim, source)

    async def begin(self, host: Host | None = None) -> None:
        world = self.world
        _, self._ending = await world.terminal.start("volume", "move", self.claim, self.target.name, "--yes")
        while not (self._ending.done() or await self.listed()):
            await asyncio.wait([self._ending], timeout=LOOK)
        await asyncio.sleep(world.random.choice(_DELAYS))
        world.terminal.note(f"  meanwhile: {'; '.join(each['message'] for each in await self.listed())}")

    async def finish(self) -> None:
        assert self._ending is not None
        outcome = await self._ending
        if outcome.code and "Error: " not in outcome.text:
            raise Violation(f"`{outcome.line}` has failed without a reason: {last_line(outcome.text)}")
        self.places = self.places or [self.source if outcome.code else self.target]

    def abandon(self) -> None:
        """Stop following the command, after the step has failed."""
        if self._ending is not None:
            self._ending.cancel()


async def during_rollout(world: World) -> None:
    """A second operation starts during an upgrade of Kubernetes, or a change of settings."""
    fault = world.fault
    world.fault = None
    variant = await _choose(world, DURING_ROLLOUT)
    await membership.ensure_workers(world, 1)
    rollout = Rollout(world)
    await variant(world, rollout)
    await rollout.finish()
    await check(world)
    world.fault = fault


async def during_volume_move(world: World) -> None:
    """A second operation starts while a volume moves. The volume keeps its last write."""
    fault = world.fault
    world.fault = None
    variant = await _choose(world, DURING_MOVE)
    await membership.ensure_workers(world, 2)
    claim, source = await volumes.any_volume(world)
    workers = await world.workers()
    if variant is _remove_source and source not in workers:
        await world.terminal.run("volume", "move", claim, workers[0].name, "--yes")
        source = workers[0]
    targets = workers if variant is _remove_target else world.live
    move = Move(world, claim, source, world.random.choice([each for each in targets if each is not source]))
    try:
        await variant(world, move)
        await move.finish()
    finally:
        move.abandon()
    await volumes.require_data(world, claim, move.written)
    await check(world)
    place = world.hosts[(await world.volumes())[claim].node]
    if place not in move.places:
        raise Violation(f"{claim} is on {place.name}, but the commands have reported {move.places[0].name}")
    await volumes.write_and_back_up(world, claim, place)
    world.fault = fault


async def _choose[Variant](world: World, variants: Mapping[str, Variant]) -> Variant:
    name = world.random.choice(list(variants))
    while name in ("move-master", "grow") and len(await world.masters()) > 1:
        name = world.random.choice(list(variants))
    world.terminal.note(f"  the second operation: {name}")
    return variants[name]


async def _any_change(world: World) -> Change:
    upgrade = upgrade_change(world, is_minor=world.random.random() < 0.3)
    if world.random.random() < 0.6 and upgrade.result != world.model.definition:
        return upgrade
    return await settings_change(world, roles=("",))


async def _remove(world: World, first: First, host: Host) -> None:
    await make_room(world, host)
    await first.begin(host)
    await first.overlap("node", "remove", host.name, "--yes", warns_for=[host], has_dry_run=True)
    await membership.forget(world, host)
    await require_recovered(world)


async def _remove_worker(world: World, first: First) -> None:
    await _remove(world, first, world.random.choice(await world.workers()))


async def _revoke(world: World, first: First) -> None:
    host = world.random.choice(await world.workers())
    peer = next(each["peer"] for each in await world.members() if each["name"] == host.name)
    await first.begin(host)
    await first.overlap("revoke", peer, "--yes")
    await membership.forget(world, host)


async def _add(world: World, rollout: Rollout) -> None:
    if len(world.hosts) >= membership.MAX_MACHINES:
        await membership.remove(world, world.random.choice(await world.workers()))
        await check(world)
    host = await membership.new_host(world)
    await rollout.begin()
    await membership.install(world, host, version=rollout.before.definition.version)


async def _replace(world: World, rollout: Rollout) -> None:
    host = world.random.choice(await world.workers())
    await rollout.begin(host)
    await membership.switch_off(world, host, loses_disk=True)
    await membership.install(world, host, version=rollout.before.definition.version)
    await rollout.overlap("node", "replace", host.name, "--yes", warns_for=[host], has_dry_run=True)
    world.model.replaced.add(host.name)
    await require_recovered(world)


async def _rotate(world: World, first: First) -> None:
    await first.begin()
    await first.overlap("rotate", "--yes")


async def _back_up(world: World, first: First) -> str:
    """Take a backup, and return its id. The model does not list it, because it is from between two states."""
    await first.begin()
    output = await first.overlap("backup", "create", "--json")
    return str(json.JSONDecoder().raw_decode(output, output.index("{"))[0]["id"])


async def _back_up_and_return(world: World, rollout: Rollout) -> None:
    """The restore of a backup from the middle of a rollout takes all machines to the same side of that rollout."""
    name = await _back_up(world, rollout)
    await rollout.finish()
    await check(world)
    masters = await world.masters()
    master = world.random.choice(masters)
    await world.terminal.run(*_restore_words(world, rollout.before, name, master))
    await backups.require_masters(world, [master, *await backups.returning_masters(world, masters, master)])

    async def side() -> Contents | None:
        process = world.engine.running(master.machine)
        for each in (rollout.before, world.model.contents):
            if process and (process.version, process.max_pods) == (
                each.definition.version,
                each.definition.master_pods,
            ):
                return each
        return None

    world.model.restore(await world.until(f"{master.name} runs as before or after the rollout", side))


async def _restore(world: World, rollout: Rollout) -> None:
    """A restore ends the rollout, and takes back what that has changed."""
    await backups.back_up(world)
    backup = world.model.backups[-1]
    await create_object(world)
    masters = await world.masters()
    master = world.random.choice(masters)
    await rollout.begin()
    words = _restore_words(world, backup.contents, backup.id, master)
    await rollout.overlap(*words, warns_for=world.live, has_dry_run=True)
    rollout.is_over = True
    world.model.restore(backup.contents)
    world.model.sent.discard(rollout.change.result.version)  # its files may not have arrived
    await backups.require_masters(world, [master, *await backups.returning_masters(world, masters, master)])


def _restore_words(world: World, contents: Contents, name: str, master: Host) -> tuple[str, ...]:
    return ("restore", name, "--to", master.name, "--from", world.release(contents.definition.version), "--yes")


async def _move_master(world: World, first: First) -> None:
    host = world.random.choice(await world.workers())
    await first.begin(host)
    await first.overlap("cluster", "move-master", host.name, "--yes", warns_for=world.live)
    await backups.require_masters(world, [host])


async def _grow(world: World, first: First) -> None:
    added = await future_masters(world, 2)
    masters = await world.masters()
    await first.begin(added[0])
    names = [host.name for host in added]
    await first.overlap("cluster", "grow", "--masters", "3", *names, "--yes", warns_for=world.live)
    await backups.require_masters(world, masters + added)


async def _move_volume(world: World, rollout: Rollout) -> None:
    claim, source = await volumes.any_volume(world)
    target = world.random.choice([each for each in world.live if each is not source])
    written = volumes.write_number(world, claim, source)
    await rollout.begin(world.random.choice([source, target]))
    await rollout.overlap("volume", "move", claim, target.name, "--yes", warns_for=[source, target])
    await rollout.finish()
    await volumes.require_data(world, claim, written)
    await volumes.write_and_back_up(world, claim, target)


async def _second_rollout(world: World, rollout: Rollout) -> None:
    await rollout.begin()
    change = await _any_change(world)
    await _roll_out(world, rollout, None if change.kind == rollout.change.kind else change)


async def _any_rollout(world: World, move: Move) -> None:
    change = await _any_change(world) if world.random.random() < 0.6 else None
    await move.begin()
    await _roll_out(world, move, change)


async def _roll_out(world: World, first: First, change: Change | None) -> None:
    """Make a change, or restart all machines if there is none."""
    words = change.words if change else ("restart", *(host.name for host in world.live), "--yes")
    await first.overlap(*words, warns_for=world.live, has_dry_run=True)
    if change:
        record_change(world, change)


async def _remove_source(world: World, move: Move) -> None:
    await _remove(world, move, move.source)
    move.places = [move.target]


async def _remove_target(world: World, move: Move) -> None:
    await _remove(world, move, move.target)
    move.places = world.live


async def _back_up_volume(world: World, move: Move) -> None:
    await move.begin()
    await move.overlap("volume", "backup", move.claim)


async def _second_move(world: World, move: Move) -> None:
    other = world.random.choice([each for each in world.live if each not in (move.source, move.target)])
    await move.begin()
    await move.overlap("volume", "move", move.claim, other.name, "--yes", warns_for=[move.source])
    move.places = [other]


DURING_ROLLOUT: dict[str, Callable[[World, Rollout], Awaitable[object]]] = {
    "remove": _remove_worker,
    "revoke": _revoke,
    "add": _add,
    "replace": _replace,
    "rotate": _rotate,
    "backup": _back_up_and_return,
    "volume-move": _move_volume,
    "move-master": _move_master,
    "grow": _grow,
    "restore": _restore,
    "rollout": _second_rollout,
}

DURING_MOVE: dict[str, Callable[[World, Move], Awaitable[object]]] = {
    "remove-source": _remove_source,
    "remove-target": _remove_target,
    "rollout": _any_rollout,
    "volume-backup": _back_up_volume,
    "backup": _back_up,
    "move-master": _move_master,
    "volume-move": _second_move,
}
