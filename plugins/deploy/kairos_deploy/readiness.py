"""Follows the deployed machines as they join: approves them, lets them replace offline namesakes, waits until ready."""

from __future__ import annotations

import asyncio
import json
import math
import shlex
import sys
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace

import click

from kairos_app.api.status import StatusDocument
from kairos_app.cli.output import printable
from kairos_app.cli.progress import Reminder, ask, time_for_starts
from kairos_deploy.bridge import Bridge
from kairos_deploy.machine import AgentStatus, Machine, on_each, raise_for
from kairos_deploy.processes import KAIROS, DeployError, Output, follow_kairos, interruptible, run, run_kairos
from kairos_sdk.engine.start_progress import start_step

POLL = 2.0
"""Seconds between status requests. Each one over SSH starts Python on a machine that is busy starting Kubernetes."""

OWN_STATUS_AFTER = 20.0
"""Seconds after which a starting machine is asked over SSH again. The bridge does not know its problems."""

MEETING_TIME = 30.0
"""Seconds in which new agents should find the machines that were deployed earlier."""

FAILED_FOR = 45.0
"""Seconds that an agent may fail or be silent before the deployment gives up. Kubernetes recovers from short faults."""

FAILED_ATTEMPTS = 3
"""Failed attempts without progress after which the time between them counts as failing too."""

STALLED_FOR = 60.0
"""Seconds without progress after which a start shows the errors in the engine's log. A healthy start has some too."""

LOST_FOR = 30.0
"""Seconds for which the masters may not answer. A new agent cannot tell a dead master from one that it has not met."""

NOT_READY = "Kairos is installed and keeps trying, but Kubernetes is not ready on:"


class _Progress:
    """Follows one machine's status, and tells progress from a stall and from attempts that all fail.

    Progress is a state that the machine has not had before. A download that gets further each time has new ones.
    """

    def __init__(self, now: float) -> None:
        self._seen: set[str] = set()
        self._step = ""
        self._step_since = now
        self._failures: list[float] = []  # when each attempt since the last progress has failed
        self._has_failed = False

    def note(self, status: AgentStatus, now: float) -> None:
        step = str(replace(status, message=start_step(status.message)))
        if step != self._step:
            self._step = step
            self._step_since = now
        if status.has_failed and not self._has_failed:
            self._failures.append(now)
        if not status.has_failed and step not in self._seen:
            self._seen.add(step)
            self._failures.clear()
        self._has_failed = status.has_failed

    def keeps_failing(self, now: float) -> bool:
        return self._has_failed and len(self._failures) >= FAILED_ATTEMPTS and now > self._failures[0] + FAILED_FOR

    def shown(self, status: AgentStatus, now: float) -> AgentStatus:
        """Return the status to print. It has the engine's errors only after a failure or a stall."""
        if status.has_failed or now > self._step_since + STALLED_FOR:
            return status
        return replace(status, message=start_step(status.message))


class Follower:
    """Prints one machine's progress, approves it, and decides when to give up on it."""

    def __init__(  # noqa: PLR0913 - the options of wait_until_ready
        self,
        machine: Machine,
        bridge: Bridge,
        start: float,
        timeout: float,
        *,
        awaits_restore: bool,
        quotes_cluster: bool,
    ) -> None:
        self._machine = machine
        self._bridge = bridge
        self._deadline = start + timeout
        self._awaits_restore = awaits_restore
        self._quotes_cluster = quotes_cluster
        self._progress = _Progress(start)
        self._reminder = Reminder(machine.say)
        self.overview: StatusDocument | None = None  # the bridge's latest status
        self._indirect_polls = 0
        self._shown = ""
        self._admitted = ""
        self._obstacle = ""
        self._obstacle_since = start

    @property
    def is_done(self) -> bool:
        status = self._machine.status
        return status.is_ready or (self._awaits_restore and status.is_in_first_generation)

    async def refresh(self) -> None:
        """Read the status, unless it has nothing more to tell."""
        machine = self._machine
        if machine.status.is_ready:
            return
        if (seen := self._seen_by_bridge()) and self._indirect_polls * POLL < OWN_STATUS_AFTER:
            machine.status = seen
            self._indirect_polls += 1
        else:
            await machine.refresh_status()
            self._indirect_polls = 0

    def _seen_by_bridge(self) -> AgentStatus | None:
        """Return the status of a machine that only waits or starts. It must confirm any other state itself."""
        status = self._machine.status
        overview = self.overview
        if not (overview and status.cluster_id and status.cluster_id == overview["cluster_id"]):
            return None
        if status.has_failed or status.lost_masters or not status.has_master:
            return None
        for row in overview["machines"]:
            is_on_its_way = row["state"] in ("waiting", "starting") and row["engine"] not in ("ready", "failed")
            if row["peer"] == status.peer and row["alive"] and is_on_its_way:
                return replace(status, phase=row["state"], engine=row["engine"], message=row["message"])
        return None

    def describe(self, status: AgentStatus) -> str:
        """Return the line of progress for a status, or "" for none."""
        return str(status)

    async def poll(self) -> None:
        """Read and print the status. Raises DeployError if the machine will not become ready."""
        await self.refresh()
        status = self._machine.status
        now = time.monotonic()
        self._progress.note(status, now)
        self._print(status, now)
        is_stranger = status.peer not in ("", self._admitted) and not status.cluster_id
        if is_stranger and await admit(self._machine, self._bridge):
            self._admitted = status.peer
        if not self.is_done:
            self._check_patience(status, now)

    def _print(self, status: AgentStatus, now: float) -> None:
        line = self.describe(self._progress.shown(status, now))
        if not line:
            return
        if line != self._shown:
            self._machine.say(line)
            self._shown = line
            self._reminder.postpone()
        else:
            self._reminder.remind(f"{line}{self._finding(status)}")

    def _check_patience(self, status: AgentStatus, now: float) -> None:
        kind, patience, explanation = _obstacle(self._machine, self._bridge)
        if kind != self._obstacle:
            self._obstacle = kind
            self._obstacle_since = now
        if kind == "alone" and now > self._obstacle_since + patience / 3:  # its status does not suggest a cause
            self._machine.say(explanation)
        deadline = self._deadline + (time_for_starts() if status.engine == "starting" else 0)
        if now > deadline or now > self._obstacle_since + patience or self._progress.keeps_failing(now):
            state = f"{self.describe(status).rstrip('.')}{self._finding(status)}"
            raise DeployError(explanation or f"{state}. For details: {self._machine.doctor_command}")

    def _finding(self, status: AgentStatus) -> str:
        has_news = self._quotes_cluster and status.problem and status.message not in status.problem
        return f" ({status.problem})" if has_news else ""


async def wait_until_ready(  # noqa: PLR0913 - the options are keywords
    machines: Sequence[Machine],
    bridge: Bridge,
    timeout: float,
    *,
    on_failure: Callable[[Collection[Machine]], Awaitable[None]] | None = None,
    awaits_restore: bool = False,
    outcome: str = NOT_READY,
    quotes_cluster: bool = True,
) -> None:
    """Print each machine's progress until it is ready. Raises DeployError with a line for each one that is not.

    `on_failure` gets all failed machines, each time that one more has failed. With `awaits_restore`, a machine has
    nothing more to do after the first election. `outcome` begins the error. With `quotes_cluster`, the lines of a
    machine that stalls also have the cluster's worst problem.
    """
    start = time.monotonic()
    followers = {
        machine: Follower(machine, bridge, start, timeout, awaits_restore=awaits_restore, quotes_cluster=quotes_cluster)
        for machine in machines
    }
    errors: dict[Machine, object] = {}
    waiting = list(machines)
    while True:
        overview = await bridge.status()
        for follower in followers.values():
            follower.overview = overview
        failed = await on_each(waiting, lambda machine: followers[machine].poll())
        errors |= failed
        if failed and on_failure:
            await on_failure(errors)
        waiting = [machine for machine in waiting if machine not in errors and not followers[machine].is_done]
        # Workers wait for a master, so they cannot become ready after it has failed.
        if not waiting or any(machine.status.role.startswith("master") for machine in errors):
            break
        await asyncio.sleep(POLL)
    raise_for(errors, outcome)


def _obstacle(machine: Machine, bridge: Bridge) -> tuple[str, float, str]:
    """Return the kind of state that keeps a machine from becoming ready, how long it may last, and any explanation."""
    status = machine.status
    if status.cluster_id and (status.lost_masters or not status.has_master):
        cause = "the cluster's master does not answer. Start it. If it is lost,"
        restore = "restore"
        if status.name in status.lost_masters:
            restore = f"restore --to {shlex.quote(status.peer)}"  # a new machine gets the keys only if it is named
            cause = "this machine was a master, and was reinstalled, so the cluster has lost its data or quorum. Now"
        elif status.lost_masters:
            cause = f"the cluster needs its master {', '.join(status.lost_masters)}. Start it. If it is lost,"
        advice = (
            f"{cause} run `{bridge.shell_command(restore)}`, which can lose recent changes; or, for an empty cluster, "
            f"`{bridge.shell_command('cluster new-generation')}`. Then run this command again."
        )
        if status.name in status.lost_masters:  # the name is further evidence
            return "reinstalled", LOST_FOR / 3, advice
        return ("lost", LOST_FOR, advice) if status.lost_masters else ("no master", FAILED_FOR, advice)
    if not status.peer or status.has_failed:
        return "failed", FAILED_FOR, ""
    if not status.cluster_id and status.nodes == 1:
        advice = (
            "it has found no other machine. Allow TCP and UDP port 7373 between the machines, also in a router or a "
            f"cloud's security group. For details: {machine.doctor_command}"
        )
        return "alone", FAILED_FOR, advice
    return "", math.inf, ""


async def wait_for_other_machines(machines: Sequence[Machine], needed: int) -> None:
    """Wait until the deployed machines, too few to form a cluster, have discovered more. Raises DeployError."""
    deadline = time.monotonic() + MEETING_TIME
    for machine in machines:
        machine.say("looking for the other machines")
    while True:
        await on_each(machines, Machine.refresh_status)
        if any(machine.status.cluster_id or machine.status.nodes >= needed for machine in machines):
            return
        if time.monotonic() > deadline:
            raise DeployError(
                f"Kairos is installed, but has found no cluster, and a new cluster needs {needed} machines. Deploy "
                "the other machines. If the cluster exists, allow TCP and UDP port 7373 between its nodes and these "
                "machines. To rebuild a lost cluster on fewer machines, delete its file here, fetch it again with "
                f"`kairos init --from DESTINATION --nodes {len(machines)}`, and add --update to this command."
            )
        await asyncio.sleep(POLL)


async def admit(machine: Machine, bridge: Bridge) -> bool:
    """Run `kairos admit` for a machine if the network requires approval. Return True if the machine was approved.

    For example, the token alone is not enough to join after the network secret was rotated.

    The peer id comes over SSH, so it belongs to the machine that the user named.
    """
    members = await bridge.get("members")
    if not members.get("eras") and not members.get("needs_approval"):
        return False
    await run_kairos("admit", "--yes", f"--api={bridge.api}", "--", machine.status.peer)
    machine.say("approved with the operator key")
    return True


async def replace_namesakes(blank: Sequence[Machine], bridge: Bridge, *, yes: bool, timeout: float) -> list[Machine]:
    """Run `kairos node replace` for each of these machines that has a dead namesake. Raises DeployError.

    Return those for which that is not possible now, because no master is online.
    """
    postponed = []
    for machine in blank:
        if (name := await _shared_name(machine, bridge)) is None:
            continue
        command = ("node", "replace", f"--with={machine.status.peer}", f"--api={bridge.api}", "--yes", "--json")
        plan, has_master = await _plan_replacement(machine, bridge, (*command, "--dry-run", "--", name), timeout)
        if plan.code and not has_master:
            machine.say(f"cannot replace the other {name} now: {plan.reason}")
            postponed.append(machine)
        elif plan.code:
            machine.say(f"does not replace the other {name}: {plan.reason}")
        elif json.loads(plan.stdout)["state"] == "present":
            click.echo("\n".join(map(printable, plan.stderr.splitlines())))
            if yes or _confirm(name):
                machine.say(f"replacing the offline {name}")
                await _replace(machine, name, (*command, f"--timeout={timeout:.0f}s", "--", name), plan.stderr)
                await machine.refresh_status()
            else:
                later = bridge.shell_command(f"node replace {name} --with {machine.status.peer[-8:]}")
                machine.say(f"joins as a new machine. To replace the offline one later: {later}")
    return postponed


async def _plan_replacement(
    machine: Machine, bridge: Bridge, command: Sequence[str], timeout: float
) -> tuple[Output, bool]:
    """Return the result of a dry run, and whether a master is online. Raises DeployError.

    A refusal counts only if the masters were ready before and after it, because a restart of one is a cause.
    """
    deadline = time.monotonic() + timeout
    while True:
        before = await _masters(bridge, machine)
        plan = await run((*KAIROS, *command))
        after = await _masters(bridge, machine)
        if not plan.code or (before == after and all(after.values())):
            return plan, bool(after)
        unready = [name for name, is_ready in after.items() if not is_ready]
        if unready:
            machine.say(f"waiting for the master {', '.join(unready)}, to replace the offline machine of its name")
        while not all((await _masters(bridge, machine)).values()) and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(POLL)
        if time.monotonic() >= deadline:
            raise DeployError(
                f"{machine.name} has not replaced the offline machine of its name: {plan.reason}. When the masters "
                f"are ready, run: {bridge.shell_command(f'node replace {command[-1]}')}"
            )


async def _masters(bridge: Bridge, new: Machine) -> dict[str, bool]:
    """Return whether each online master is ready, by name. The `new` machine may be waiting to become one."""
    status = await bridge.status()
    rows = (row for row in (status["machines"] if status else ()) if row["alive"] and row["peer"] != new.status.peer)
    return {row["name"]: row["engine"] == "ready" for row in rows if (row["role"] or "").startswith("master")}


async def _replace(machine: Machine, name: str, command: Sequence[str], plan: str) -> None:
    """Run `kairos node replace`, and print its progress. It begins with the plan, which the user has just read."""
    shown = plan.splitlines()

    def say(line: str) -> None:
        if line in shown:
            shown.remove(line)
        else:
            machine.say(line.removeprefix(f"{name}: "))

    await follow_kairos(*command, say=say)


async def _shared_name(machine: Machine, bridge: Bridge) -> str | None:
    """Wait until a machine is in the network. Return its name if an offline machine has that name too."""
    deadline = time.monotonic() + MEETING_TIME
    is_admitted = False
    while time.monotonic() < deadline:
        if not machine.status.cluster_id:
            await machine.refresh_status()
        if machine.status.peer and not machine.status.cluster_id and not is_admitted:
            is_admitted = await admit(machine, bridge)
        status = await bridge.status()
        listed = status["machines"] if status else []
        if own := next((row for row in listed if row["peer"] == machine.status.peer and row["alive"]), None):
            namesakes = [row for row in listed if row["name"] == own["name"] and not row["alive"]]
            if not any(row["state"] == "arriving" for row in namesakes):
                # The status can omit a machine that has been offline for a day.
                known = (await bridge.get("members")).get("members", [])
                is_known = any(row["name"] == own["name"] and not row["is_alive"] for row in known)
                return own["name"] if namesakes or is_known else None
        await asyncio.sleep(POLL)
    return None


def _confirm(name: str) -> bool:
    with interruptible():
        return sys.stdin.isatty() and ask(f"Replace {name}?")
