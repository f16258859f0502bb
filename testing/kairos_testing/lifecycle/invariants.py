"""The invariants that hold after each step, once the network has healed. Each yields its problems. No I/O.

`checking` waits for them, as long as the cluster makes progress within `EngineAdapter.patience`. Where the operator has
left machines different, the status' advice must repair them. Other modules check the rest:

- `World.refuse`, `terminal` and `checking`: a refused command has changed nothing, no command was silent for long, and
  no command or agent has printed a traceback.
- `volume_recovery`: `node remove` and `node replace` restore volumes by themselves. After other losses the operator
  does, from an export if no holder is left. Only then may the data be older.
- `removals`: a command that gives up a machine keeps each backup, or names it.
- `image_recovery`: the newest machine serves each image.
- `new_bridge`: an automatic bridge that has just started reports the same problems as a master.
- `reporting`: every lasting problem has one message, and one for its end.
- `other_clusters` and `neighbour`: no cluster loses its masters or its objects to another one.
- `steps.rebuilds`: a rebuild in a new network brings back the images, the notifications, the number of masters and the
  outside copy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Set
from dataclasses import replace

from kairos_testing.lifecycle.adapter import KubernetesProcess
from kairos_testing.lifecycle.copies import backups_have_copies, warnings_about_copies
from kairos_testing.lifecycle.losses import losses_are_named
from kairos_testing.lifecycle.model import Definition, Model
from kairos_testing.lifecycle.observation import Observation
from kairos_testing.lifecycle.outside_copy import (
    access_key_stays_with_the_masters,
    lacks_writer,
    outside_copy_has_one_writer,
    outside_copy_is_current,
    outside_copy_is_reported,
    outside_copy_is_whole,
)

Invariant = Callable[[Model, Observation], Iterator[str]]


def data_is_kept(model: Model, seen: Observation) -> Iterator[str]:
    """The cluster has its UID, and exactly the acknowledged objects, except those after a restored backup."""
    if isinstance(seen.api, str):
        yield f"the API was not read: {seen.api}"
        return
    if seen.api.uid != model.uid:
        yield f"the cluster's UID has changed from {model.uid} to {seen.api.uid}"
    yield from _differences("objects", model.contents.objects, seen.api.objects)
    yield from _differences("colleagues", model.contents.colleagues, seen.api.colleagues)


def volumes_have_their_data(model: Model, seen: Observation) -> Iterator[str]:
    """A claim's directory on its node has the data of the last backup or later, while a copy of that exists."""
    live = {name for name, machine in seen.machines.items() if machine.is_on}
    disks = {seen.machines[name].disk for name in live}
    for claim in sorted(model.contents.claims):
        volume = model.volumes[claim]
        view = seen.volumes.get(claim)
        if view is None or view.node not in seen.machines:
            yield f"the volume {claim} is on no machine"
        elif view.data is None:
            if seen.machines[view.node].is_on:
                yield f"the volume {claim} has no data on {view.node}"
        elif view.data < volume.saved and (volume.disk in disks or live & view.holders(*volume.good_backups)):
            yield f"the volume {claim} has the write {view.data} on {view.node}, but its last backup has {volume.saved}"


def images_have_two_holders(model: Model, seen: Observation) -> Iterator[str]:
    """Each tag names its last push, and two live machines hold that, if there are two."""
    yield from _differences("the image tags", model.images.keys(), seen.images.keys())
    live = {name for name, machine in seen.machines.items() if machine.is_on}
    for name in sorted(model.images.keys() & seen.images.keys()):
        digest = seen.images[name]["digest"]
        holders = seen.images[name]["holders"]
        if digest != model.images[name].digest:
            yield f"the image {name} is {digest} instead of {model.images[name].digest}"
        if len(holders) < min(2, len(live)) or not live.issuperset(holders):
            yield f"the image {name} has the holders {holders}"


def machines_run_the_definition(model: Model, seen: Observation) -> Iterator[str]:
    """Every live machine runs the definition, and a new machine or master had it at its first start.

    A halted rollout of settings changes no machine. So one that returns meanwhile keeps the settings that it left with.
    """
    is_halted = model.tolerates_halt and any(each["status"] == "halted" for each in seen.rollouts)
    for name, machine in seen.machines.items():
        allowed = {model.definition}
        if is_halted and name in model.left_with:
            allowed.add(replace(model.left_with[name], version=model.definition.version))
        if machine.process is not None:
            yield from (f"{name} runs {each}" for each in _deviations(model, machine.process, allowed))
        elif machine.is_on:
            yield f"{name} runs no Kubernetes"
        if machine.is_on and machine.build != model.build:
            yield f"{name} runs the agent {machine.build!r} instead of {model.build}"
        for start in machine.first_starts:
            role = "master" if start.is_master else "worker"
            for each in _deviations(model, start, {model.definition, *model.recent}):
                yield f"{name} first started as a {role} {each}"


def nodes_match_members(model: Model, seen: Observation) -> Iterator[str]:
    """Machines, members, Nodes and the plans of rollouts have the same names. Only the user's cordons remain.

    A Node has a suffix only if `node replace` has said that it keeps it.
    """
    names = seen.machines.keys()
    listed = [each["name"] for each in seen.members if each["state"] != "removed" or each["name"] in names]
    for where, found in (("the status", listed), ("a rollout", seen.rollout_machines)):
        if sorted(found) != sorted(names):
            yield f"{where} lists {', '.join(sorted(found))}, but the machines are {', '.join(sorted(names))}"
    if isinstance(seen.api, str):
        return
    nodes = seen.api.nodes
    cordons = model.contents.cordons
    live = {name for name, machine in seen.machines.items() if machine.is_on}
    # A machine that is off cannot register again after the restore of an older backup.
    yield from _differences("Nodes", live, nodes.keys() - (names - live))
    for name in sorted(names & nodes.keys()):
        if name in live and not nodes[name].is_ready:
            yield f"the Node {name} is not Ready"
        if nodes[name].is_cordoned and name not in cordons:
            yield f"the Node {name} is cordoned, but not by the user"
        if not nodes[name].is_cordoned and cordons.get(name) == seen.machines[name].disk:
            yield f"the user's cordon of {name} is gone"


def rollouts_are_at_rest(model: Model, seen: Observation) -> Iterator[str]:
    """No rollout still runs. One is halted only if the operator has left it so, and has touched no further machine."""
    for each in seen.rollouts:
        if each["status"] == "running":
            yield f"the rollout '{each['title']}' is running: {each['message']}"
        if each["status"] == "halted" and not model.tolerates_halt:
            yield f"the rollout '{each['title']}' has halted"
        if model.halt and each["id"] == model.halt.id:
            failed = {row["name"] for row in each["machines"] if row["step"] == "failed"}
            if each["status"] not in ("halted", "aborted") or failed - model.halt.failed:
                yield f"the halted rollout went on: it is {each['status']}, and has failed on {sorted(failed)}"


def keys_stay_with_the_masters(model: Model, seen: Observation) -> Iterator[str]:
    """Every master is in the list of key holders, and no other live machine has a readable key of the cluster."""
    for name, machine in seen.machines.items():
        is_master = machine.process is not None and machine.process.is_master
        if is_master and seen.key_holders is not None and name not in seen.key_holders:
            yield f"the master {name} is not in the list of key holders"
        if machine.key_files:
            yield f"{name} is no master, but has the cluster's keys in {', '.join(machine.key_files)}"


def live_nodes_keep_their_pods(model: Model, seen: Observation) -> Iterator[str]:
    """No pod was deleted from a node, unless the machine or its kubelet had an outage of 20 s."""
    for name in sorted(seen.wrongly_evicted):
        yield f"failover has deleted the pod of {name}, although that machine had no long outage"


def foreign_files_are_unchanged(model: Model, seen: Observation) -> Iterator[str]:
    """No file of other software was changed or deleted, not even on a machine that was removed."""
    for name, files in seen.changed_foreign_files.items():
        if files:
            yield f"files of other software were changed or deleted on {name}: {', '.join(files)}"


def status_is_truthful(model: Model, seen: Observation) -> Iterator[str]:
    """The status names every offline machine, halted rollout and etcd of two. Else it is healthy if all is well."""
    others = [each for each in INVARIANTS if each not in (status_is_truthful, *_ABOUT_THE_OUTSIDE_COPY)]
    problems = [problem for each in others for problem in each(model, seen)]
    known = [name for name, machine in seen.machines.items() if not machine.is_on]
    if model.tolerates_halt and any(each["status"] == "halted" for each in seen.rollouts):
        known.append("halted")
    masters = sum(bool(each.process and each.process.is_master) for each in seen.machines.values())
    if masters == 2 and not model.database:
        known.append("etcd has two members")
    if problems and not seen.complaints:
        yield "the status is healthy nevertheless"
    for word in known:
        if not any(word in each for each in seen.complaints):
            yield f"the status does not mention '{word}'"
    judged = tuple(each["message"] for each in warnings_about_copies(seen))
    if lacks_writer(model, seen):
        judged += tuple(each for each in seen.complaints if "outside copy" in each)
    for each in seen.complaints:
        if not each.startswith(judged) and not any(word in each for word in known):
            yield f"the status says: {each}"
    for row in seen.members:
        machine = seen.machines.get(row["name"])
        if machine and machine.process and row["alive"]:
            shown = (row["state"], row["details"].get("kubernetes"), (row["role"] or "").startswith("master"))
            if shown != ("ready", machine.process.version, machine.process.is_master):
                yield f"the status shows {row['name']} as {row['role']}, {shown[0]}, {shown[1]}: {row['message']}"


_ABOUT_THE_OUTSIDE_COPY = (
    outside_copy_is_current,
    outside_copy_is_whole,
    outside_copy_has_one_writer,
    access_key_stays_with_the_masters,
    outside_copy_is_reported,
)
"""The status reports a late or damaged copy only after hours, so it may be healthy while these fail."""

INVARIANTS: tuple[Invariant, ...] = (
    data_is_kept,
    losses_are_named,
    volumes_have_their_data,
    backups_have_copies,
    images_have_two_holders,
    machines_run_the_definition,
    nodes_match_members,
    rollouts_are_at_rest,
    keys_stay_with_the_masters,
    live_nodes_keep_their_pods,
    foreign_files_are_unchanged,
    status_is_truthful,
    *_ABOUT_THE_OUTSIDE_COPY,
)


def problems_of(model: Model, seen: Observation) -> list[str]:
    """Return the problems that all invariants find, each after the invariant's name."""
    return [f"{each.__name__}: {problem}" for each in INVARIANTS for problem in each(model, seen)]


def _deviations(model: Model, process: KubernetesProcess, allowed: Set[Definition]) -> Iterator[str]:
    if process.version not in {each.version for each in allowed}:
        yield f"with {process.version} instead of {model.definition.version}"
    if process.max_pods not in {each.max_pods(is_master=process.is_master) for each in allowed}:
        yield f"with max-pods {process.max_pods} instead of {model.definition.max_pods(is_master=process.is_master)}"
    if process.is_master and model.has_shared_settings and not process.has_shared_settings:
        yield "without the settings that all masters must share"


def _differences(what: str, expected: Set[str], found: Set[str]) -> Iterator[str]:
    if missing := expected - found:
        yield f"{what} are missing: {', '.join(sorted(missing))}"
    if extra := found - expected:
        yield f"{what} should be gone: {', '.join(sorted(extra))}"
