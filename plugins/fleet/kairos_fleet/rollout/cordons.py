"""Drains the nodes of a rollout, and uncordons them afterwards. For a plan, finds out what a drain deletes for ever.

A label marks the nodes that a rollout has cordoned. So any master can uncordon them after a crash, and a node that an
administrator has cordoned stays cordoned.

Source: kubernetes.io, reference/kubectl/generated/kubectl_drain; k8s.io/kubectl, pkg/drain/filters.go.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any

from kairos_core import Drainer, Drop, JobHost, KairosError, PeerId, ProtocolError, safe_name
from kairos_fleet.errors import FleetError
from kairos_fleet.messages import Message, ask
from kairos_fleet.rollout.order import Mode
from kairos_fleet.rollout.view import View, changing
from kairos_sdk.engine.drain import Kubectl
from kairos_sdk.service.supervisor import run_program
from kairos_sdk.text import clean

LABEL = "kairos.io/cordoned-by-rollout"

TRIES, PAUSE = 4, 5.0
"""How often a turn tries to uncordon, and the seconds in between. A webhook's pod may just have been evicted."""

REQUEST = "drain-losses"

MAX_MACHINES, MAX_PODS, MAX_LINE = 50, 20, 240
"""Limits of an answer: the machines that a master examines, the pods that it names, and the characters of a line."""

TIME_LIMIT = 15.0
"""Seconds in which a master examines machines. The answer has a general warning for those that it did not reach."""

LOST = "pods that have no controller, and the data in emptyDir volumes"


async def has_cordons(host: JobHost) -> bool:
    """Return True if a node is cordoned by a rollout. Raises KairosError."""
    return bool(await (await drainer_of(host)).labelled_nodes(LABEL))


async def cordon_only(host: JobHost, view: View, machines: Sequence[PeerId]) -> None:
    """Drain these machines, and uncordon all others that a rollout has cordoned. Raises KairosError.

    A machine that still finishes its change after an abort stays cordoned until a later call.
    """
    drainer = await drainer_of(host)
    reported = _reported_names(host, view)
    names = await nodes_to_drain(host, view, drainer, machines)
    busy = (peer for order in view.orders.values() if order.mode is Mode.ABORTED for peer in changing(view, order))
    await _uncordon_except(drainer, {*names, *(reported[peer] for peer in busy if peer in reported)})
    results = await asyncio.gather(*(drainer.drain_labelled(name, LABEL) for name in names), return_exceptions=True)
    if error := next((each for each in results if each is not None), None):
        raise error


async def drainer_of(host: JobHost) -> Drainer:
    """Return the engine's drainer. Raises KairosError unless this machine is a master."""
    if host.engine is None:
        raise FleetError("this machine has no Kubernetes engine, so it cannot drain a node")
    return await host.engine.drainer()


async def nodes_to_drain(host: JobHost, view: View, drainer: Drainer, machines: Sequence[PeerId]) -> list[str]:
    """Return the Kubernetes Node names of the machines, except the cluster's only node. Raises KairosError.

    Each machine reports its own name, so a worker that reports a master's name is refused.

    Other duplicates are drained. Otherwise any member could block the drain of another machine by reporting its name.
    """
    names = _reported_names(host, view)
    of_masters = {names[peer] for peer in view.masters & names.keys()}
    for peer in machines:
        if peer not in names or (names[peer] in of_masters and peer not in view.masters):
            problem = "the node name of a master" if peer in names else "no valid node name"
            raise FleetError(
                f"cannot drain {view.name(peer)}, because that machine reports {problem}. To continue without the "
                f"machine: kairos rollout resume --skip {peer.short}"
            )
    if not machines:
        return []
    if isinstance(drainer, Kubectl):  # a member need not be a Node: it may have no role, or be a k0s controller
        running = await _running_nodes(drainer)
    else:
        running = {names[peer] for peer in view.alive & names.keys()}
    return [name for name in dict.fromkeys(names[peer] for peer in machines) if running - {name}]


async def _running_nodes(kubectl: Kubectl) -> set[str]:
    """Return the names of the Nodes whose kubelet reports to the cluster."""
    _, output = await run_program(*kubectl.command, "get", "nodes", "--output=json")
    try:
        return {
            node["metadata"]["name"]
            for node in json.loads(output)["items"]
            for each in node["status"].get("conditions", ())
            if each["type"] == "Ready" and each["status"] != "Unknown"
        }
    except (ValueError, KeyError, TypeError, AttributeError):
        raise FleetError("cannot list the nodes: the answer is not a list of Nodes") from None


async def _uncordon_except(drainer: Drainer, kept: Collection[str]) -> None:
    for _ in range(TRIES - 1):
        with suppress(KairosError):
            return await _try_to_uncordon(drainer, kept)
        await asyncio.sleep(PAUSE)
    return await _try_to_uncordon(drainer, kept)


async def _try_to_uncordon(drainer: Drainer, kept: Collection[str]) -> None:
    try:
        names = [name for name in await drainer.labelled_nodes(LABEL) if name not in kept]
    except KairosError as error:
        raise FleetError(f"a node may still be cordoned: {error}") from None
    problems = []
    for name in names:
        try:
            await drainer.uncordon(name, LABEL)
        except KairosError as error:
            problems.append(f"{name} is still cordoned: {error}")
    if problems:
        raise FleetError(problems[0] + (f" (and {len(problems) - 1} more nodes)" if problems[1:] else ""))


def _reported_names(host: JobHost, view: View) -> dict[PeerId, str]:
    entries = host.published("peers")
    reported = {peer: entries[peer].get("node") for peer in view.names if peer in entries}
    return {peer: safe_name(name, peer).lower() for peer, name in reported.items() if safe_name(name, peer) == name}


def general_warning(nodes: str = "each node") -> str:
    """Return the line of a plan for nodes whose pods are unknown."""
    return f"On {nodes}, a drain permanently deletes {LOST}. Check for them: kubectl get pods -A -o wide"


class DrainLosses:
    """Asks a master what drains would delete, and answers that question on a master."""

    def __init__(self, host: JobHost, view: Callable[[], View]) -> None:
        self._host = host
        self._view = view
        self._busy = asyncio.Lock()

    async def describe(self, machines: Sequence[PeerId]) -> list[str]:
        """Return the lines of a plan that drains these machines."""
        view = self._view()
        request = {"request": REQUEST, "peers": list(map(str, machines[: MAX_MACHINES + 1]))}
        for master in sorted(view.masters & view.alive, key=lambda peer: (peer != view.me, peer)):
            with suppress(KairosError):
                answer = await (self.answer(request) if master == view.me else ask(self._host, master, request))
                if isinstance(lines := answer.get("lines"), list):
                    return [clean(line, MAX_LINE) for line in lines[: MAX_PODS + 3]]
        return [general_warning()]

    async def answer(self, request: Message) -> Message:
        """Answer the request of `describe`, one at a time. Raises KairosError."""
        try:
            machines = [PeerId.parse(each) for each in request["peers"][: MAX_MACHINES + 1]]
        except (KeyError, TypeError, ValueError, AttributeError):
            raise ProtocolError(Drop.MALFORMED, "peers") from None
        if self._busy.locked():
            raise FleetError("the master is already listing pods")
        async with self._busy:
            return {"lines": await self._lines(machines)}

    async def _lines(self, machines: Sequence[PeerId]) -> list[str]:
        drainer = await drainer_of(self._host)
        view = self._view()
        if not isinstance(drainer, Kubectl):
            raise FleetError("the engine cannot list pods")
        found: list[tuple[bool, str]] = []
        is_whole = False
        with suppress(TimeoutError):
            async with asyncio.timeout(TIME_LIMIT):
                nodes = await nodes_to_drain(self._host, view, drainer, machines[:MAX_MACHINES])
                if not nodes:
                    return ["The only node is not drained, because its pods have nowhere to go."]
                for node in nodes:
                    found += await _losses_on(drainer, node)
                is_whole = len(machines) <= MAX_MACHINES
        lines = [f"  {line}" for _, line in sorted(found)[:MAX_PODS]]
        if len(found) > MAX_PODS:
            lines.append(f"  and {len(found) - MAX_PODS} more pods")
        if lines:
            lines.insert(0, "The drains permanently delete:")
        if not is_whole:
            lines.append(general_warning("the other nodes" if lines else "each node"))
        return lines or [f"A drain permanently deletes {LOST}. These nodes have none now."]


async def _losses_on(kubectl: Kubectl, node: str) -> list[tuple[bool, str]]:
    query = ("get", "pods", "--all-namespaces", f"--field-selector=spec.nodeName={node}", "--output=json")
    _, output = await run_program(*kubectl.command, *query)
    try:
        return list(_losses(node, json.loads(output)["items"]))
    except (ValueError, KeyError, TypeError, AttributeError):
        raise FleetError(f"cannot list the pods of {node}: the answer is not a list of pods") from None


def _losses(node: str, pods: Sequence[Any]) -> Iterator[tuple[bool, str]]:
    """Yield a line for each pod that loses something, after a flag that sorts Kubernetes' own pods last."""
    for pod in pods:
        metadata = pod["metadata"]
        controllers = [each["kind"] for each in metadata.get("ownerReferences", ()) if each.get("controller")]
        is_kept = "DaemonSet" in controllers or "kubernetes.io/config.mirror" in metadata.get("annotations", {})
        if is_kept or pod.get("status", {}).get("phase") in ("Succeeded", "Failed"):
            continue
        name = f"{metadata['namespace']}/{metadata['name']}"
        is_system = metadata["namespace"] == "kube-system"
        if not controllers:
            yield is_system, f"{node}: the pod {name}, which has no controller"
        elif any("emptyDir" in each for each in pod["spec"].get("volumes", ())):
            yield is_system, f"{node}: the emptyDir data of the pod {name}"
