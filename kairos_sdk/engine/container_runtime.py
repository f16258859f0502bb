"""Lists and stops the pods of a container runtime, through the interface that the kubelet uses (CRI).

Source: kubernetes/cri-api, pkg/apis/runtime/v1/api.proto; pkg/kubelet/kuberuntime/labels.go in Kubernetes.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_sdk.datastore.grpc import call_socket, encode, integers, parts

TIMEOUT = 30.0
"""Seconds for one request, in addition to a container's grace period."""

DEFAULT_GRACE_PERIOD = 30
"""Seconds, as in Kubernetes."""

_SANDBOX_READY = 0
_CONTAINER_RUNNING = 1

_REPLICA_LABELS = ("pod-template-hash", "pod-template-generation")
"""The labels that Deployments and DaemonSets give to their pods."""

_TEMPORARY = ("etc-hosts", "containers/", "volumes/kubernetes.io~empty-dir/")
"""The paths in the kubelet's directory of a pod to which containers write, and which end with that pod."""


@dataclass(frozen=True, slots=True)
class Container:
    """A running container. `grace_period` is in seconds."""

    id: bytes
    grace_period: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RuntimePod:
    """A pod with its running containers. `name` is NAMESPACE/NAME."""

    uid: str
    name: str
    labels: Mapping[str, str]
    containers: Sequence[Container]


class ContainerRuntime:
    """The runtime that listens on a Unix socket. Methods raise EngineError."""

    def __init__(self, socket: Path) -> None:
        self._socket = socket

    async def pods(self) -> list[RuntimePod]:
        """Return the pods that run, or that the kubelet would start again. Static pods are left out."""
        containers = parts(await self._call("ListContainers"), 1)
        running = [each for each in containers if integers(each).get(6) == _CONTAINER_RUNNING]
        pods = []
        for sandbox in parts(await self._call("ListPodSandbox"), 1):
            own = [_container(each) for each in running if parts(each, 2) == parts(sandbox, 1)]
            is_ready = integers(sandbox).get(3, _SANDBOX_READY) == _SANDBOX_READY
            if (is_ready or own) and _mapping(sandbox, 6).get("kubernetes.io/config.source") == "api":
                metadata = b"".join(parts(sandbox, 2))
                name = f"{_text(metadata, 3)}/{_text(metadata, 1)}"
                pods.append(RuntimePod(uid=_text(metadata, 2), name=name, labels=_mapping(sandbox, 5), containers=own))
        return pods

    async def is_replica(self, pod: RuntimePod) -> bool:
        """Return True for a pod that may run beside its successor. See `RunningPods.stop`."""
        if pod.labels.keys().isdisjoint(_REPLICA_LABELS):
            return False
        for container in pod.containers:
            status = b"".join(parts(await self._call("ContainerStatus", encode(container.id)), 1))
            written = (_text(mount, 2) for mount in parts(status, 14) if not integers(mount).get(3))
            if not all(path.partition(f"/pods/{pod.uid}/")[2].startswith(_TEMPORARY) for path in written):
                return False
        return True

    async def stop(self, pods: Sequence[RuntimePod]) -> None:
        """Stop all containers of these pods at once, each with its grace period. A running kubelet would undo that."""
        stops = (self._stop(container) for pod in pods for container in pod.containers)
        for result in await asyncio.gather(*stops, return_exceptions=True):  # a failure must not cut the others short
            if isinstance(result, BaseException):
                raise result

    async def _stop(self, container: Container) -> None:
        await self._call("StopContainer", encode(container.id, container.grace_period), container.grace_period)

    async def _call(self, method: str, request: bytes = b"", extra_time: float = 0) -> bytes:
        try:
            async with asyncio.timeout(TIMEOUT + extra_time):
                return await call_socket(self._socket, f"/runtime.v1.RuntimeService/{method}", request)
        except OSError as error:
            raise EngineError(f"the request {method} to {self._socket} failed: {str(error) or 'no answer'}") from None


def _container(message: bytes) -> Container:
    seconds = _mapping(message, 9).get("io.kubernetes.pod.terminationGracePeriod", "")
    return Container(b"".join(parts(message, 1)), int(seconds) if seconds.isdecimal() else DEFAULT_GRACE_PERIOD)


def _mapping(message: bytes, number: int) -> dict[str, str]:
    return {_text(entry, 1): _text(entry, 2) for entry in parts(message, number)}


def _text(message: bytes, number: int) -> str:
    return b"".join(parts(message, number)).decode(errors="replace")
