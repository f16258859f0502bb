"""Makes the workloads that use a tag run its newest image, and reports what their pods run afterwards."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime

from kairos_app.cli.progress import Progress
from kairos_core import ApiServerUnavailableError, ControlError, EngineError
from kairos_images.cli.pulling import POLL, pull_tag
from kairos_images.cli.targets import (
    ROLLED,
    Goal,
    Target,
    is_active,
    obstacle_of,
    pods_of,
    read_target,
    why_pods_stay,
    with_new_digest,
    with_restart,
)
from kairos_images.cli.terminal import say
from kairos_images.records import KINDS, is_own, workload_of
from kairos_images.uses import Workload
from kairos_sdk.kubernetes.client import KubernetesClient, Object

ROUNDS = 2
"""Restarts of a workload. A new pod may start on a node whose status does not show its earlier image yet."""

PATCH_ATTEMPTS = 5
"""A patch fails if a controller has just written the status."""

STUCK_TIME = 90.0
"""Seconds for which a rollout may show an error before the update fails. A pod may only be waiting for its database."""

STABLE_TIME = 3.0
"""Seconds for which a rollout must stay complete. Without a probe, even a container that crashes is ready at first."""

MAX_NAMESPACES = 5
"""Namespaces that a note names."""


class Update:
    """One update, of all namespaces or of one. All methods raise KairosError."""

    def __init__(self, client: KubernetesClient, goal: Goal, namespace: str, wait: float) -> None:
        self._client = client
        self._goal = goal
        self._namespace = namespace
        self._progress = Progress(wait)
        self._aliases: set[str] = set()
        self._failures: dict[Workload, str] = {}
        self._old_pods: set[str] = set()

    async def run(self) -> None:
        """Update the workloads, and print the result for each. Raise ControlError unless all run the image."""
        if self._namespace and await self._client.get("Namespace", "", self._namespace) is None:
            raise ControlError(f"there is no namespace {self._namespace!r}. See: kubectl get namespaces")
        targets = await self._find_targets()
        for target in targets:
            if target.manager:
                advice = f"Write {self._goal.image.reference} into the values or the manifest that it applies"
                self._failures[target.workload] = f"it names a digest, and {target.manager} manages it. {advice}"
        remaining = [target for target in targets if not target.manager]
        for _ in range(ROUNDS):
            await self._pull()  # also without a workload, so that the next one does not get an earlier image
            if not (remaining := await self._roll_out(remaining)):
                break
        for target in remaining:
            self._failures[target.workload] = "its new pods run an earlier image. Try again"
        await self._report(targets)
        if self._failures:
            reasons = "; ".join(f"{workload}: {reason}" for workload, reason in self._failures.items())
            raise ControlError(f"the update to {self._goal.image.name} is not complete. {reasons}")

    async def _find_targets(self) -> list[Target]:
        found = []
        for kind in (*ROLLED, "CronJob"):
            async for item in self._client.scan(KINDS[kind], namespace=self._namespace):
                found.append(read_target(kind, item, self._goal))
        return [target for target in found if target]

    async def _read_pods(self, namespace: str) -> list[Object]:
        pods = self._client.scan("Pod", namespace=namespace)
        return [pod async for pod in pods if self._goal.containers("Pod", pod) and not is_own(pod)]

    def _outdated(self, target: Target, pods: Sequence[Object]) -> list[Object]:
        return [pod for pod in pods_of(target.workload, pods) if not self._goal.is_run_by(pod, self._aliases)]

    async def _pull(self) -> None:
        """All namespaces share the images of a node, and their pods show them sooner than the node's status."""
        known = {pod["spec"].get("nodeName", "") for pod in await self._read_pods("") if self._has_earlier_tag(pod)}
        self._aliases |= await pull_tag(self._client, self._goal.image, known, self._progress)

    async def _roll_out(self, targets: Sequence[Target]) -> list[Target]:
        """Return the targets whose rollout is complete, but has not brought the image."""
        pods = await self._read_pods(self._namespace)
        self._old_pods = {pod["metadata"]["uid"] for target in targets for pod in self._outdated(target, pods)}
        for target in targets:
            try:
                await self._change(target, must_restart=bool(self._outdated(target, pods)))
            except EngineError as error:
                self._failures[target.workload] = str(error)
        rolled = [target for target in targets if target.workload.kind in ROLLED]
        for target in rolled:
            try:
                if target.workload not in self._failures and (reason := await self._wait_for(target)):
                    self._failures[target.workload] = reason
            except EngineError as error:
                self._failures[target.workload] = str(error)
        pods = await self._read_pods(self._namespace)
        return [target for target in rolled if target.workload not in self._failures and self._outdated(target, pods)]

    def _has_earlier_tag(self, pod: Object) -> bool:
        by_tag = (each for each in self._goal.containers("Pod", pod) if each.reference and not each.reference.digest)
        return any(each.running not in ("", self._goal.image.digest, *self._aliases) for each in by_tag)

    async def _get(self, workload: Workload) -> Object:
        item = await self._client.get(KINDS[workload.kind], workload.namespace, workload.name)
        if item is None:
            raise EngineError("it was deleted meanwhile")
        return item

    async def _change(self, target: Target, *, must_restart: bool) -> None:
        kind, namespace, name = target.workload
        if target.has_other_digest and await self._replace_digest(target.workload):
            return
        if must_restart and target.has_plain_tag and kind in ROLLED:
            await self._client.patch(KINDS[kind], namespace, name, with_restart(datetime.now(UTC).isoformat()))

    async def _replace_digest(self, workload: Workload) -> bool:
        """Return False if the workload has the new digest already."""
        attempt = 1
        while True:
            item = await self._get(workload)
            target = read_target(workload.kind, item, self._goal)
            if target is None or not target.has_other_digest:
                return False
            try:
                await self._client.amend(item, with_new_digest(workload.kind, item, self._goal))
            except EngineError:
                if attempt == PATCH_ATTEMPTS:
                    raise
                attempt += 1
            else:
                return True

    async def _wait_for(self, target: Target) -> str:
        """Wait until a rollout is complete. Return why it has failed, or an empty text."""
        stable: Progress | None = None
        stuck: dict[str, Progress] = {}
        while True:
            item, pods = await self._observe(target.workload)
            if reason := why_pods_stay(target.workload.kind, item):
                return reason if self._outdated(target, pods) else ""
            if obstacle := obstacle_of(target.workload, item, pods, self._old_pods):
                stable = None
                is_lasting = obstacle.subject and stuck.setdefault(obstacle.subject, Progress(STUCK_TIME)).is_over
                if is_lasting or self._progress.is_over:
                    return f"{obstacle.message}. {obstacle.advice}"
                self._progress.report(f"{target.workload}: {obstacle.message}")
            else:
                stable = stable or Progress(STABLE_TIME)
                if stable.is_over or not pods_of(target.workload, pods):
                    return ""
            await asyncio.sleep(POLL)

    async def _observe(self, workload: Workload) -> tuple[Object, list[Object]]:
        """Return a workload and the pods of its namespace. The rollout goes on while a master restarts."""
        while True:
            try:
                return await self._get(workload), await self._read_pods(workload.namespace)
            except ApiServerUnavailableError as error:
                if self._progress.is_over:
                    raise
                self._progress.report(f"Waiting for Kubernetes: {error}")
                await asyncio.sleep(POLL)

    async def _report(self, targets: Sequence[Target]) -> None:
        image = self._goal.image
        pods = await self._read_pods("")
        for workload in (target.workload for target in targets if target.workload not in self._failures):
            count = len(pods_of(workload, pods))
            if workload.kind in ROLLED and count:
                say(f"{workload} runs {image.name}@{image.id}, with {count} ready pod{'s' * (count > 1)}.")
            else:
                say(f"{workload} gets {image.name}@{image.id} with its next pod.")
        left = [pod for pod in pods if is_active(pod) and not self._goal.is_run_by(pod, self._aliases)]
        others = {workload_of("Pod", pod) for pod in left if self._namespace in ("", pod["metadata"]["namespace"])}
        others -= {target.workload for target in targets}
        say(*(f"{workload} keeps its image, because Kairos does not restart this kind." for workload in sorted(others)))
        if not targets and not others:
            say(f"No workload needs an update to {image.name}. New pods get {image.name}@{image.id}.")
        elsewhere = {pod["metadata"]["namespace"] for pod in left if self._has_earlier_tag(pod)} - {self._namespace}
        if self._namespace and elsewhere:
            names = ", ".join(sorted(elsewhere)[:MAX_NAMESPACES])
            say(f"Note: pods in other namespaces ({names}) also name the tag, and get the new image when they restart.")
