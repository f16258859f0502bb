"""A command's part in the drain of a Node that is removed: the obstacles in its plan, and `--ignore-budgets`.

The command itself deletes the pods that a budget protects. So the option works with every engine and with masters of
every version, and nothing is stored that could affect a later drain.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence

import click
from click.core import ParameterSource

from kairos_app.api.client import ApiClient
from kairos_app.cli.kubeconfig import fetch_kubeconfig
from kairos_app.cli.output import printable
from kairos_app.cli.progress import Progress
from kairos_core.cluster.joining.node_name import NODE_NAME
from kairos_core.errors import ControlError, KairosError
from kairos_core.kubernetes.node_records import is_silent
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.drain_obstacles import (
    IGNORING_BUDGETS,
    LONG_GRACE_PERIOD,
    UNKNOWN_BUDGETS,
    budgets_of,
    describe_obstacles,
    grace_period,
    is_drained,
)
from kairos_sdk.kubernetes.retrying import RetryingClient
from kairos_sdk.kubernetes.tables import key_of

START_TIMEOUT = 300.0
"""Seconds that a command without `--timeout` waits for a drain to begin. A master drains one Node at a time."""

MAX_NAMED = 10
"""Pods that one line of a plan names."""


class Drain:
    """The drain of some Nodes, as a command sees it."""

    def __init__(self, client: ApiClient, nodes: Iterable[str], *, ignore_budgets: bool) -> None:
        """Read the Nodes' pods and the budgets. Raises ControlError if that fails, and budgets must be ignored."""
        self._client = client
        self._ignore_budgets = ignore_budgets
        self._nodes = {name.lower() for name in nodes if NODE_NAME.fullmatch(name.lower())}
        self._pods: list[Object] = []
        self._silent: set[str] = set()  # the Nodes whose kubelet has stopped reporting
        self._budgets: Sequence[Object] = ()
        self._is_known = True
        self._grace_period = 0
        try:
            if self._nodes:
                asyncio.run(self._read(KubernetesClient(fetch_kubeconfig(client), "kairos")))
        except KairosError as error:
            self._is_known = False
            if ignore_budgets:
                raise ControlError(
                    "nothing was changed, because --ignore-budgets needs access to Kubernetes. Remove the machine "
                    f"from a master or your laptop. The error was: {error}"
                ) from None

    def plan(self) -> list[str]:
        """Return the plan's lines about what can block or delay the drain."""
        if not self._is_known:
            return [UNKNOWN_BUDGETS]
        lines = describe_obstacles(self._running(), self._budgets)
        if lost := sorted(key_of(pod) for pod in self._protected() if pod["spec"]["nodeName"] in self._silent):
            more = f" and {len(lost) - MAX_NAMED} more" if lost[MAX_NAMED:] else ""
            names = ", ".join(lost[:MAX_NAMED]) + more
            lines.append(f"The kubelet has stopped reporting, so these pods are deleted despite their budgets: {names}")
        return [*lines, IGNORING_BUDGETS] if self._ignore_budgets and self._protected() else lines

    def timeout(self, parameter: str, seconds: float) -> float:
        """Return how long the command waits. Unless the user has set its `parameter`, a long grace period is added."""
        context = click.get_current_context(silent=True)
        is_default = context is not None and context.get_parameter_source(parameter) is ParameterSource.DEFAULT
        if is_default and self._grace_period > LONG_GRACE_PERIOD:
            return seconds + self._grace_period
        return seconds

    def unblock(self, timeout: float = START_TIMEOUT) -> None:
        """With `--ignore-budgets`, delete the pods that budgets protect. Call it after requesting the removal.

        Each pod gets its grace period. Raises ControlError.
        """
        if not (self._ignore_budgets and self._protected()):
            return
        advice = "The removal is still requested. Run this command again"
        progress = Progress(timeout)
        try:
            kubernetes = RetryingClient(fetch_kubeconfig(self._client), "kairos")
            while waiting := ", ".join(asyncio.run(self._delete_protected(kubernetes))):
                if progress.is_over:
                    raise ControlError(f"no master has begun to drain {waiting}")
                progress.report(f"Waiting until a master drains {waiting}")
                progress.pause(1.0)
        except KairosError as error:
            raise ControlError(f"cannot delete the pods that have a disruption budget: {error}. {advice}") from None

    def _running(self) -> list[Object]:
        """Return the pods that a drain waits for."""
        return [pod for pod in self._pods if pod["spec"]["nodeName"] not in self._silent]

    def _protected(self) -> list[Object]:
        return [pod for pod in self._pods if budgets_of(pod, self._budgets)]

    async def _read(self, kubernetes: KubernetesClient) -> None:
        self._pods = []
        self._silent = set()
        for name in self._nodes:
            if is_silent(await kubernetes.get("Node", "", name) or {}):
                self._silent.add(name)
            self._pods += filter(is_drained, await kubernetes.list("Pod", fields=f"spec.nodeName={name}"))
        if self._pods:
            self._grace_period = max([self._grace_period, *map(grace_period, self._running())])
            self._budgets = await kubernetes.list("policy/v1/PodDisruptionBudget")

    async def _delete_protected(self, kubernetes: KubernetesClient) -> list[str]:
        """Delete the protected pods of the Nodes that a master has cordoned. Return the other Nodes with such pods.

        Before the cordon, a pod would come back. A cordon from this command would be saved as one of the user's.
        """
        cordoned = set()
        for name in self._nodes:
            node = await kubernetes.get("Node", "", name)
            if node is None or node["spec"].get("unschedulable"):
                cordoned.add(name)
        await self._read(kubernetes)
        for pod in self._protected():
            if pod["spec"]["nodeName"] in cordoned:
                await kubernetes.remove(pod)
                click.echo(printable(f"Stopping the pod {key_of(pod)}, despite its disruption budget."), err=True)
        self._nodes = {pod["spec"]["nodeName"] for pod in self._protected()} - cordoned
        return sorted(self._nodes)
