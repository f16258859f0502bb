"""Checks a machine before `kairos uninstall --purge` erases it.

The agent is asked first, and it asks the other masters. If it is stopped, hangs, or does not know its role yet, the
same rule is applied to its saved state. That state cannot say who is online, so this module connects to the other
agents, and each doubt counts against the purge: a machine needs this master unless it refuses the connection, and a
master keeps the quorum only if it accepts it.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import sys
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from enum import Enum, auto
from ipaddress import ip_address
from pathlib import Path

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.status import MachineDocument, StatusDocument
from kairos_app.cli.loss_handlers import warn_of_losses
from kairos_app.cli.machines.removal_checks import Removal, find_removal, master_refusal, warn_of_erasure
from kairos_app.cli.output import printable
from kairos_app.cli.progress import confirm
from kairos_app.control.master_roll_call import PURGE_KEY
from kairos_app.control.removal import describe_removal
from kairos_app.health.summary import MachineState
from kairos_app.install.purge import is_purging
from kairos_core.agent.assembly import make_engine
from kairos_core.agent.saved_cluster import SavedCluster, served_clusters
from kairos_core.cluster.view import NodeEntry
from kairos_core.config import Config
from kairos_core.errors import ControlError, KairosError
from kairos_core.model import Address, PeerId, Role
from kairos_core.registry.registry import PluginRegistry

KEEPS_DATABASE = """\
The cluster's objects stay in its external database, which Kubernetes opens only with the keys that the masters and the
backups have. To use it again without a master, first run: kairos backup download. For a new cluster, empty it."""

CONNECT_TIME = 5.0
"""Seconds for another machine to accept a connection. A lower value takes one on a slow line for offline."""

NOTICE_TIME = 5.0
"""Seconds for the agent to notice that a worker's agent has stopped. A refusal on the only master takes that long."""


class _Answer(Enum):
    """What a connection tells about the agent of another machine."""

    RUNNING = auto()
    STOPPED = auto()  # the machine is on, and nothing listens
    UNKNOWN = auto()  # it is off, or behind a NAT or a firewall


@dataclass(frozen=True, slots=True, kw_only=True)
class Purge:
    """A purge of the directory `state`. It also stops the agent at `api`, which uses `agents_state`."""

    api: str
    state: Path
    agents_state: Path
    config: Config | None
    plugins: PluginRegistry
    force: bool


def check_purge(purge: Purge) -> None:
    """Print what is lost with this machine.

    Raises ControlError for a master that other machines need or may need, unless `force` is set.
    """
    has_kubernetes = asyncio.run(_has_own_kubernetes(purge))
    unchecked = dict.fromkeys((purge.agents_state, purge.state))  # Kubernetes goes too, whichever directory is named
    if (has_kubernetes or purge.state == purge.agents_state) and _ask_agent(purge):
        del unchecked[purge.agents_state]
    if has_kubernetes and not is_purging(purge.state):
        for state in unchecked:
            _check_saved_state(purge, state)


def confirm_purge(purge: Purge, *, yes: bool) -> None:
    """Check the purge, and ask the user. Raises ControlError.

    The check is repeated after the question, because another master may have stopped meanwhile.
    """
    if not yes:
        check_purge(purge)
        confirm("Remove it?", yes=False)
    with _announced(purge.api), contextlib.redirect_stderr(sys.stderr if yes else io.StringIO()):
        check_purge(purge)


@contextlib.contextmanager
def _announced(api: str) -> Iterator[None]:
    """Tell the other masters not to count on this one, unless the block fails."""
    client = ApiClient(api)
    path: tuple[str, ...] = ()
    with contextlib.suppress(KairosError):  # they do not count on an agent that does not answer
        me = client.status()["me"]
        if me["role"] and Role(me["role"]).is_master:
            path = ("ledger", "values", PURGE_KEY.format(me["peer"]))
            client.put(int(time.time()), *path)
    try:
        yield
    except BaseException:
        if path:
            with contextlib.suppress(KairosError):
                client.delete(*path)
        raise


async def _has_own_kubernetes(purge: Purge) -> bool:
    """Return True if the purge would remove a Kubernetes, or if that is not known."""
    try:
        engine = make_engine(purge.config, purge.plugins)
        if engine is None:
            return False
        return await engine.service() is not None and await engine.foreign_kubernetes() is None
    except KairosError:
        return True


def _ask_agent(purge: Purge) -> bool:
    """Return False if the agent cannot tell whether the cluster needs this machine. Raises ControlError if it does."""
    client = ApiClient(purge.api)
    try:
        status = client.status()
        removal = find_removal(client, status["me"]["peer"])
        if not purge.force and master_refusal(removal, "erase") and _has_only_workers_online(status):
            time.sleep(NOTICE_TIME)  # a script may have purged the last of them a moment ago
            status = client.status()
    except KairosError:
        return False
    if status["has_external_datastore"] and (removal or {}).get("is_master"):
        click.echo(KEEPS_DATABASE, err=True)
    if _has_other_machines(status):
        if not purge.force and (refusal := master_refusal(removal, "erase")):
            raise ControlError(f"{refusal}. Nothing was changed. To erase it anyway, and stop the cluster, add --force")
        warn_of_erasure(client, removal)
    with contextlib.suppress(KairosError), contextlib.redirect_stdout(sys.stderr):
        warn_of_losses(purge.api, status["me"]["peer"])
    return _knows_its_role(status, removal)


def _has_other_machines(status: StatusDocument) -> bool:
    """To purge a cluster's last machine is to give up the cluster. An agent that has just started has heard nobody."""
    others = _other_nodes(status)
    may_be_online = any(each["alive"] or each["state"] == MachineState.ARRIVING for each in others)
    return may_be_online or any(each["role"] in (Role.CLUSTER_INIT, Role.HA) for each in others)


def _has_only_workers_online(status: StatusDocument) -> bool:
    others = _other_nodes(status)
    has_master = any(each["role"] in (Role.CLUSTER_INIT, Role.HA) for each in others)
    return not has_master and any(each["alive"] for each in others)


def _other_nodes(status: StatusDocument) -> list[MachineDocument]:
    return [each for each in status["machines"] if each["kind"] == "node" and each["peer"] != status["me"]["peer"]]


def _knows_its_role(status: StatusDocument, removal: Removal | None) -> bool:
    return removal is not None and bool(removal["is_master"] or status["me"]["role"])


def _check_saved_state(purge: Purge, state: Path) -> None:
    try:
        clusters = served_clusters(state, purge.config, purge.plugins)
    except KairosError as error:
        reason = f"the agent cannot say whether other machines need this one, and {str(error).rstrip('.')}"
        _refuse(reason, force=purge.force)
        return
    for cluster in clusters:
        if cluster.situation.has_external_datastore:
            click.echo(KEEPS_DATABASE, err=True)
        if refusal := _saved_refusal(cluster):
            _refuse(f"the agent cannot be asked, and its saved state says: {refusal}", force=purge.force)


def _refuse(reason: str, *, force: bool) -> None:
    if not force:
        advice = "For a current answer, start the agent. To erase it anyway, which may stop the cluster, add --force"
        raise ControlError(printable(f"{reason}. Nothing was changed. {advice}"))
    click.echo(printable(f"Warning: --force overrides this check: {reason}"), err=True)


def _saved_refusal(cluster: SavedCluster) -> str:
    """Return why the cluster needs this master, or ""."""
    it = cluster.situation
    me = it.view.me
    dependants = {peer for peer in it.nodes if it.view.wish_of(peer) is not Role.NONE}
    answers = asyncio.run(_probe_agents(cluster, (dependants | it.masters) - {me}))
    if all(each is _Answer.STOPPED for each in answers.values()):
        return ""  # the cluster has no other machine, or is being taken down
    online = {peer for peer in it.masters if answers.get(peer) is _Answer.RUNNING}
    view = replace(it.view, alive=frozenset({me, *online}))
    machine = view.nodes.get(me, NodeEntry(me))
    return master_refusal(describe_removal(view, it.decision, machine, has_etcd=not it.has_external_datastore), "erase")


async def _probe_agents(cluster: SavedCluster, peers: Collection[PeerId]) -> dict[PeerId, _Answer]:
    answers = await asyncio.gather(*(_probe_agent(cluster, peer) for peer in peers))
    return dict(zip(peers, answers, strict=True))


async def _probe_agent(cluster: SavedCluster, peer: PeerId) -> _Answer:
    # Two sites may use the same private address, and this machine's own agent may still listen.
    own = cluster.addresses[cluster.situation.view.me]
    addresses = cluster.addresses.get(peer, ())
    places = [each for each in addresses if each not in own]
    answers = dict(zip(places, await asyncio.gather(*map(_connect, places)), strict=True))
    if _Answer.RUNNING in answers.values():
        return _Answer.RUNNING
    # At any other address, a router or an unknown host may have refused.
    if addresses and (peer in cluster.neighbours or ip_address(addresses[0].host).is_global):
        return answers.get(addresses[0], _Answer.UNKNOWN)
    return _Answer.UNKNOWN


async def _connect(address: Address) -> _Answer:
    try:
        async with asyncio.timeout(CONNECT_TIME):
            _, writer = await asyncio.open_connection(address.host, address.port)
    except ConnectionRefusedError:
        return _Answer.STOPPED
    except OSError:
        return _Answer.UNKNOWN
    writer.close()
    return _Answer.RUNNING
