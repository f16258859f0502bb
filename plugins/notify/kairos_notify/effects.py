"""Reads from Kubernetes what the failure of a machine has moved or stopped. It runs only before a message.

The pods of a failed Node stay in the API until its kubelet confirms their deletion, so nothing has to be recorded. A
sender asks a master:

    {"request": "effects", "peers": [PEER, ...]}    {PEER: [[KIND, NAMESPACE/NAME], ...]}
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from kairos_core import ControlError, JobHost, KairosError, PeerId
from kairos_notify.destinations import destinations_of
from kairos_notify.naming import NAME
from kairos_notify.problems import MAX_SUBJECT, shortened
from kairos_notify.senders import ASK_TIME, may_send
from kairos_notify.wording import EFFECTS, Effect
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.local_volumes import nodes_of
from kairos_sdk.kubernetes.machines import read_nodes
from kairos_sdk.kubernetes.pods import Pod, read_pod
from kairos_sdk.peers.masters import ask_a_master
from kairos_sdk.peers.messages import ServiceClient

MAX_MACHINES = 8
"""Machines in one request. A message has no room for more."""

MAX_EFFECTS = 250
"""Effects of one machine that are read. A Node runs up to 110 pods by default."""


async def find_effects(host: JobHost, peers: Sequence[str]) -> dict[str, list[Effect]]:
    """Return the effects of each machine, or none if no master answers in time: the message must not wait."""
    me = host.me.peer
    request = {"request": "effects", "peers": list(peers[:MAX_MACHINES])}

    async def ask(master: PeerId) -> dict[str, list[Effect]]:
        if master == me:
            return await answer_request(host, me, request)
        reply = await ServiceClient(host, NAME).ask(master, request)
        return {peer: list(effects_in(reply.get(peer))) for peer in peers}

    with suppress(KairosError):
        return await ask_a_master(host, ask, "list the effects", timeout=ASK_TIME)
    return {}


def effects_in(rows: object) -> Iterator[Effect]:
    """Yield the valid effects in a master's answer about one machine."""
    for row in rows[:MAX_EFFECTS] if isinstance(rows, list) else ():
        match row:
            case [str(kind), str(name)] if kind in EFFECTS:
                yield kind, shortened(name, MAX_SUBJECT)


async def answer_request(host: JobHost, asker: PeerId, request: Mapping[str, Any]) -> dict[str, list[Effect]]:
    """Answer a sender on a master. Raises KairosError."""
    if not any(may_send(host, each, asker) for each in destinations_of(host)):
        raise ControlError("only a sender of notifications may ask")
    if (kubeconfig := host.kubeconfig) is None:
        raise ControlError("it is not a ready master")
    if not isinstance(peers := request.get("peers"), list):
        raise ControlError("the request names no machines")
    api = KubernetesClient(kubeconfig.get_secret_value(), NAME)
    machines = await read_nodes(api, host.cluster_members())
    failed = {each["metadata"]["name"] async for each in api.scan("Node") if not _is_ready(each)}
    asked = (peer for peer in machines.members if str(peer) in peers[:MAX_MACHINES])
    nodes = {str(peer): node for peer in asked for node in machines.nodes_of(peer) if node in failed}
    if not nodes:  # only their agents are down
        return {}
    pods = []
    async for item in api.scan("Pod"):
        with suppress(ValueError):  # it is over a limit, which must not hide the other pods
            pods.append(read_pod(item))
    claims = await _read_local_claims(api)
    return {peer: list(effects_of(node, pods, claims[node], failed)) for peer, node in nodes.items()}


def _is_ready(node: Object) -> bool:
    conditions = node.get("status", {}).get("conditions") or ()
    return any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)


async def _read_local_claims(api: KubernetesClient) -> defaultdict[str, list[str]]:
    """Return the claims whose data is on just one Node, by that Node."""
    claims = defaultdict(list)
    async for volume in api.scan("PersistentVolume"):
        claim = volume["spec"].get("claimRef")
        nodes = nodes_of(volume)
        if claim and len(nodes) == 1 and volume.get("status", {}).get("phase") != "Released":
            claims[nodes.pop()].append(f"{claim.get('namespace')}/{claim.get('name')}")
    return claims


def effects_of(node: str, pods: Iterable[Pod], claims: Collection[str], failed: Collection[str]) -> Iterator[Effect]:
    """Yield the effects of one of the `failed` Nodes. `claims` have their data on it."""
    workloads = defaultdict(list)
    for pod in pods:
        kind, name = pod.owner or ("Pod", pod.name)
        # These pods are not meant to move, or their replacements cannot be recognized.
        is_left_out = kind in ("DaemonSet", "CronJob") or (kind == "Pod" and pod.has_controller)
        if not (is_left_out or pod.is_finished):
            workloads[kind, f"{pod.namespace}/{name}"].append(pod)
    for (kind, name), own in workloads.items():
        if not any(each.node == node for each in own):
            continue
        active = [each for each in own if each.is_active]
        ready = [each for each in active if each.trouble is None and each.node not in failed]
        if not ready:
            yield "stopped", name
        elif len(ready) < len(active) or kind == "StatefulSet":  # which replaces a pod only when it is gone
            yield "reduced", name
        else:
            yield "moved", name
    yield from (("volumes", claim) for claim in claims)
