"""Drains and deletes a Kubernetes node, using the kubectl that comes with the Kubernetes engine.

Source: kubernetes.io, reference/kubectl/generated/kubectl_drain and kubectl_delete; k8s.io/kubectl, pkg/drain and
pkg/cmd/drain/drain.go.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from typing import Any

from kairos_core.cluster.joining.node_name import NODE_NAME
from kairos_core.errors import EngineError
from kairos_core.kubernetes.objects import Object
from kairos_sdk.engine.last_pods import LastPods, selector_without, selectors_of
from kairos_sdk.kubernetes.drain_obstacles import is_drained, is_stopping
from kairos_sdk.kubernetes.pods import claim_sources
from kairos_sdk.kubernetes.tables import key_of
from kairos_sdk.service.supervisor import complete_program

__all__ = ["ClusterNode", "Kubectl"]

DRAIN_TIMEOUT = 120
"""Seconds that one run of `kubectl drain` may take. It is repeated while a pod stops within its grace period."""

RETRY_PAUSE = 5.0
"""Seconds between two such runs. A run fails at once while the API server is down."""

LOOK_FOR_SILENCE = 5.0
"""Seconds between checks, during a drain, of whether the node has become unreachable. Each check runs kubectl."""

DELETE_TIMEOUT = 60
"""Seconds to wait until a deleted node is gone, since its finalizers must run first."""

ANSWER_TIMEOUT = 20
"""Timeout of one API request, in seconds. Also added to the other timeouts, so that kubectl exits by itself."""

MAX_COMPLAINT = 120
"""Maximum length of kubectl's output in an error. The whole error must fit the 256 characters of a removal status."""

ELECTION_RETRIES = 3
"""How often a command is repeated while etcd elects a leader, as it may after each restart of a master."""

_RETRIED = " (will retry after "
_ELECTION_ERRORS = ("etcdserver: leader changed", "etcdserver: request timed out")  # etcd, etcdserver/errors.go


@dataclass(frozen=True, slots=True)
class ClusterNode:
    """A Kubernetes Node as the API server reports it. `is_silent` is True if its kubelet has stopped reporting."""

    name: str
    addresses: tuple[str, ...] = ()
    is_control_plane: bool = False
    is_silent: bool = False
    is_cordoned: bool = field(default=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class _Failure:
    """Why a run of `kubectl drain` has failed."""

    reason: str
    is_budget: bool = False


@dataclass(frozen=True, slots=True)
class Kubectl:
    """Runs kubectl as the cluster administrator. `command` is the command line before the subcommand.

    With `ignore_budgets`, a drain deletes pods instead of evicting them. They still get their grace period.
    `variables` are added to the command's environment.
    """

    command: tuple[str, ...]
    _: KW_ONLY
    ignore_budgets: bool = False
    variables: Mapping[str, str] = field(default_factory=dict, hash=False)

    async def node(self, name: str) -> ClusterNode | None:
        """Return the node of this name, or None if there is none. Raises EngineError.

        The name is converted to lower case, as the kubelet does.
        """
        name = name.lower()
        if not NODE_NAME.fullmatch(name):
            return None
        request_timeout = f"--request-timeout={ANSWER_TIMEOUT}s"
        code, output, errors = await self._run(
            "get", "node", name, "--ignore-not-found", "--output=json", request_timeout
        )
        if code:
            raise EngineError(f"cannot get the node {name}: {complaint(errors)}")
        try:
            return _parse(json.loads(output)) if output.strip() else None
        except ValueError, KeyError, TypeError, AttributeError:
            raise EngineError(f"cannot get the node {name}: the response is not a Node") from None

    async def running_nodes(self) -> set[str]:
        """Return the names of the nodes whose kubelet reports to the cluster. Raises EngineError."""
        code, output, errors = await self._run("get", "nodes", "--output=json")
        if code:
            raise EngineError(f"cannot list the nodes: {complaint(errors)}")
        try:
            return {
                node["metadata"]["name"]
                for node in json.loads(output)["items"]
                for each in node["status"].get("conditions", ())
                if each["type"] == "Ready" and each["status"] != "Unknown"
            }
        except ValueError, KeyError, TypeError, AttributeError:
            raise EngineError("cannot list the nodes: the response is not a list of Nodes") from None

    async def node_addresses(self) -> set[str]:
        """Return the internal addresses of all nodes. Raises EngineError."""
        try:
            return {address for node in await self.items("nodes") for address in _parse(node).addresses}
        except KeyError, TypeError, AttributeError:
            raise EngineError("cannot list the nodes: the response is not a list of Nodes") from None

    async def pods_on(self, node_name: str) -> list[Object]:
        """Return the pods that a drain of this node stops. Raises EngineError."""
        pods = await self.items("pods", f"--field-selector=spec.nodeName={node_name}")
        try:
            return list(filter(is_drained, pods))
        except KeyError, TypeError, AttributeError:
            raise EngineError(f"cannot list the pods of {node_name}: the response is not a list of pods") from None

    async def budgets(self) -> list[Object]:
        """Return all PodDisruptionBudgets. Raises EngineError."""
        return await self.items("poddisruptionbudgets")

    async def items(self, resource: str, *flags: str) -> list[Object]:
        """Return the objects that `kubectl get` lists in all namespaces. Raises EngineError."""
        code, output, errors = await self._run("get", resource, "--all-namespaces", *flags, "--output=json")
        if code:
            raise EngineError(f"cannot list the {resource}: {complaint(errors)}")
        try:
            return list(json.loads(output)["items"])
        except ValueError, KeyError, TypeError:
            raise EngineError(f"cannot list the {resource}: the response is not a list") from None

    async def drain(self, node: ClusterNode) -> None:
        """Cordon a node that is being removed, and wait until its pods are gone. Raises EngineError if some remain.

        The caller repeats it until it succeeds, so a pod with a long grace period holds up no other node's removal.

        Disruption budgets count only while the node is reachable. Afterwards its pods serve nobody, and a budget that
        lacks them would refuse their eviction for ever. Such pods never finish terminating either, because the kubelet
        must confirm that. So we do not wait for them, and start again if the node becomes unreachable during the drain.
        """
        draining = asyncio.create_task(self._drain(node))
        try:
            while not (await asyncio.wait([draining], timeout=LOOK_FOR_SILENCE))[0]:
                if not node.is_silent and await self._is_silent(node.name):
                    break
            else:
                return draining.result()
        finally:
            draining.cancel()
            await asyncio.gather(draining, return_exceptions=True)
        return await self._drain(replace(node, is_silent=True))

    async def _is_silent(self, name: str) -> bool:
        with suppress(EngineError):  # the drain itself reports cluster errors
            return (node := await self.node(name)) is not None and node.is_silent
        return False

    async def drain_labelled(self, name: str, label: str) -> None:
        """Drain a node for maintenance, and add the given label unless the node was already cordoned.

        It waits for as long as the grace periods of the pods require. The last ready pod of DNS or of the ingress
        controller stays, if no replacement starts on another node. Raises EngineError.
        """
        node = await self.node(name)
        if node is None:
            return
        if not node.is_cordoned:
            await self._patch(node.name, {"metadata": {"labels": {label: "true"}}, "spec": {"unschedulable": True}})
        pods = [] if node.is_silent else await self.pods_on(node.name)
        kept = await LastPods(self.items, self._change).replace(pods)
        if any(claim_sources(pod["spec"]) for pod in pods):
            # DNS and the ingress controller stop slowly. A pod that cannot move should not be down meanwhile.
            await asyncio.gather(*(self._evict(node, each) for each in selectors_of(pods) - selectors_of(kept)))
        if failure := await self._evict_and_wait(node, kept):
            advice = f"See: kubectl get pods -A --field-selector spec.nodeName={node.name}"
            if failure.is_budget:
                advice = "To stop such pods anyway: kairos rollout resume --ignore-budgets"
            raise EngineError(f"{node.name} cannot be drained: {failure.reason}. {advice}")

    async def _evict_and_wait(self, node: ClusterNode, kept: Sequence[Object]) -> _Failure | None:
        """Run `kubectl drain`, and give the remaining pods their grace periods. Return None on success."""
        if (failure := await self._evict(node, selector_without(kept))) is None:
            return None
        try:
            pods = [pod for pod in await self.pods_on(node.name) if key_of(pod) not in map(key_of, kept)]
        except EngineError:
            return failure
        if not pods:  # the last one has only just gone, or no pod was the cause
            return await self._evict(node, selector_without(kept))
        return await self._wait_for(pods, node, kept, failure)

    async def _wait_for(
        self, pods: list[Object], node: ClusterNode, kept: Sequence[Object], failure: _Failure | None
    ) -> _Failure | None:
        """Repeat a failed drain while one of these pods is stopping, and once more after one has gone.

        That further run lets a budget allow the next eviction, once the replacement is ready. Newer pods do not count,
        because a pod that tolerates the cordon comes back each time.
        """
        has_progress = False
        while has_progress or any(is_stopping(pod, time.time()) for pod in pods):
            if await self._is_silent(node.name):
                return _Failure("its kubelet has stopped reporting")
            await asyncio.sleep(RETRY_PAUSE)
            if (failure := await self._evict(node, selector_without(kept))) is None:
                return None
            awaited = {pod["metadata"]["uid"] for pod in pods}
            with suppress(EngineError):  # the known grace periods still limit the wait
                pods = [pod for pod in await self.pods_on(node.name) if pod["metadata"]["uid"] in awaited]
            if not pods:
                return None
            has_progress = len(pods) < len(awaited)
        return failure

    async def labelled_nodes(self, label: str) -> list[str]:
        """Return the names of the nodes that have the given label. Raises EngineError."""
        code, output, errors = await self._run("get", "nodes", f"--selector={label}", "--output=name")
        if code:
            raise EngineError(f"cannot list the nodes: {complaint(errors)}")
        return [line.removeprefix("node/") for line in output.split()]

    async def uncordon(self, name: str, label: str) -> None:
        """Make a node schedulable again, and remove the label that `drain_labelled` has set. Raises EngineError."""
        await LastPods(self.items, self._change).give_back(name)
        await self._patch(name, {"metadata": {"labels": {label: None}}, "spec": {"unschedulable": None}})

    async def _patch(self, name: str, patch: object) -> None:
        code, _, errors = await self._run("patch", "node", name, "--type=merge", f"--patch={json.dumps(patch)}")
        if code and "(NotFound)" not in errors:
            raise EngineError(f"cannot cordon or uncordon the node {name}: {complaint(errors)}")

    async def _change(self, *arguments: str) -> None:
        code, _, errors = await self._run(*arguments)
        if code and "(NotFound)" not in errors:
            raise EngineError(f"kubectl {' '.join(arguments[:3])} has failed: {complaint(errors)}")

    async def _drain(self, node: ClusterNode) -> None:
        if not node.is_silent:  # the node is removed, so a pod without a replacement cannot stay
            await LastPods(self.items, self._change).replace(await self.pods_on(node.name))
        kubectl = replace(self, ignore_budgets=True) if node.is_silent else self
        if (failure := await kubectl._evict(node)) is None:
            return
        if not failure.is_budget and (pod := await self._stopping_pod(node)):
            end = pod["metadata"]["deletionTimestamp"]
            raise EngineError(f"waiting for the pod {key_of(pod)} to stop; its grace period ends at {end}")
        advice = "Repeat with --ignore-budgets" if failure.is_budget else "Fix that"
        raise EngineError(
            f"{node.name} cannot be drained: {failure.reason}. {advice}, or kill pods there: kairos leave --force"
        )

    async def _stopping_pod(self, node: ClusterNode) -> Object | None:
        with suppress(EngineError):  # the drain itself reports cluster errors
            return next((pod for pod in await self.pods_on(node.name) if is_stopping(pod, time.time())), None)
        return None

    async def _evict(self, node: ClusterNode, selector: str = "") -> _Failure | None:
        """Run `kubectl drain` once, for the pods that match a label selector. Return None on success."""
        flags = ["--ignore-daemonsets", "--delete-emptydir-data", "--force", f"--timeout={DRAIN_TIMEOUT}s"]
        if node.is_silent:
            # Both are needed: the time to skip counts from the end of the grace period. Source: cluster-api#10706.
            flags += ["--grace-period=1", "--skip-wait-for-delete-timeout=1"]
        if selector:
            flags.append(f"--pod-selector={selector}")
        if self.ignore_budgets:
            flags.append("--disable-eviction")
        try:
            code, _, errors = await self._run("drain", node.name, *flags, timeout=DRAIN_TIMEOUT + ANSWER_TIMEOUT)
        except EngineError as error:  # kubectl's own timeout starts late on a busy master
            return _Failure(complaint(str(error)))
        if code == 0 or "(NotFound)" in errors:
            return None
        return _Failure(complaint(errors), is_budget="disruption budget" in errors or "DisruptionBudget" in errors)

    async def delete(self, name: str, *, kind: str = "node") -> None:
        """Delete an object and wait until it is gone. A missing object or kind is not an error. Raises EngineError."""
        flags = ("--ignore-not-found", "--wait=true", f"--timeout={DELETE_TIMEOUT}s")
        code, _, errors = await self._run("delete", kind, name, *flags, timeout=DELETE_TIMEOUT + ANSWER_TIMEOUT)
        if code and "doesn't have a resource type" not in errors:
            raise EngineError(
                f"the {kind} {name} is stuck in deletion: {complaint(errors)}. See finalizers in: "
                f"kubectl get {kind} {name} -o yaml"
            )

    async def release(self, name: str, finalizer: str) -> bool:
        """Remove a finalizer from a node if the node has no other finalizer. Return True if it was removed."""
        path = "/metadata/finalizers"
        patch = [{"op": "test", "path": path, "value": [finalizer]}, {"op": "remove", "path": path}]  # RFC 6902
        code, _, _ = await self._run("patch", "node", name, "--type=json", f"--patch={json.dumps(patch)}")
        return code == 0

    async def _run(self, *arguments: str, timeout: float = 2 * ANSWER_TIMEOUT) -> tuple[int, str, str]:
        run = partial(complete_program, *self.command, *arguments, timeout=timeout, variables=self.variables)
        for _ in range(ELECTION_RETRIES):
            code, output, errors = await run()
            if code == 0 or not any(text in errors for text in _ELECTION_ERRORS):
                return code, output, errors
            await asyncio.sleep(RETRY_PAUSE)
        return await run()


def _parse(document: Any) -> ClusterNode:
    metadata = document["metadata"]
    status = document["status"]
    ready = [condition["status"] for condition in status.get("conditions", ()) if condition["type"] == "Ready"]
    return ClusterNode(
        name=metadata["name"],
        addresses=tuple(each["address"] for each in status.get("addresses", ()) if each["type"] == "InternalIP"),
        is_control_plane="node-role.kubernetes.io/control-plane" in metadata.get("labels", {}),
        # A live kubelet, which can still stop pods, reports False. The cluster sets Unknown if it is unreachable.
        is_silent=ready == ["Unknown"],
        is_cordoned=document.get("spec", {}).get("unschedulable") is True,
    )


def complaint(errors: str) -> str:
    """Extract the reason for a failure from kubectl's error output.

    The reason lists the errors that made kubectl retry. If there are none, it is the last error.
    """
    lines = [line.strip() for line in errors.splitlines() if line.strip()]
    tried = (line.removeprefix("error when ").partition(_RETRIED) for line in lines)
    refused = [f"{head}: {tail.partition(': ')[2]}" for head, mark, tail in tried if mark]
    failed = [line.removeprefix("error: ") for line in lines if line.lower().startswith("error")]
    reason = "; ".join(dict.fromkeys(refused or failed[-1:] or lines[-1:])).rstrip(".") or "kubectl printed no error"
    return reason if len(reason) <= MAX_COMPLAINT else f"{reason[:MAX_COMPLAINT]}…"
