"""Finds out whether a pod can start on a node, which its being Ready does not show.

k3s reports Ready while it still imports its images. So a node counts only once a pod there has an IP address, which it
gets with its sandbox. A node without such a pod gets a test pod, which needs no image, and never runs a container.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256

from kairos_core import ApiServerUnavailableError, EngineError
from kairos_deploy.obstacles import NAMESPACE, Cause, Obstacle, explain_test_pod
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.pods import read_pod

SELECTOR = "app.kubernetes.io/name=kairos-deploy"

_SECURITY = {
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "runAsNonRoot": True,
    "seccompProfile": {"type": "RuntimeDefault"},
}
"""What the Pod Security Standard `restricted` requires."""


class RefusedError(EngineError):
    """The cluster's policies forbid the test pod."""


async def has_started_a_pod(client: KubernetesClient, node: str) -> bool:
    """Return True if a pod on this node has a network of its own. Raises EngineError."""
    return any([_has_own_address(pod) async for pod in client.scan("Pod", fields=f"spec.nodeName={node}")])


async def find_start_obstacle(client: KubernetesClient, node: str) -> Obstacle:
    """Create a node's test pod if it is missing, and return why it has not started. Raises EngineError, ValueError."""
    wanted = _test_pod(node)
    pod = await client.get("Pod", NAMESPACE, wanted["metadata"]["name"])
    if pod is None:
        try:
            await client.create(wanted)
        except ApiServerUnavailableError:
            raise
        except EngineError as error:
            raise RefusedError(str(error)) from None
        return Obstacle(Cause.STARTING, f"a test pod is starting on {node}", node, is_test_pod=True)
    if read_pod(pod).is_finished:  # the kubelet has rejected it, and would not try again
        await client.remove(pod, at_once=True)
    events = await client.list("Event", namespace=NAMESPACE, fields=f"involvedObject.uid={pod['metadata']['uid']}")
    return explain_test_pod(read_pod(pod), events)


async def delete_test_pods(client: KubernetesClient) -> None:
    """Delete the test pods, also those of an interrupted run. After an error, the next run does that."""
    with suppress(EngineError):
        for pod in await client.list("Pod", SELECTOR, namespace=NAMESPACE):
            await client.remove(pod)


def _has_own_address(pod: Object) -> bool:
    status = pod.get("status", {})
    is_active = status.get("phase") in ("Pending", "Running") and "deletionTimestamp" not in pod["metadata"]
    return is_active and bool(status.get("podIP")) and not pod["spec"].get("hostNetwork")


def _test_pod(node: str) -> Object:
    key, _, value = SELECTOR.partition("=")
    name = f"kairos-deploy-{sha256(node.encode()).hexdigest()[:10]}"
    container = {
        "name": "none",
        "image": "kairos.invalid/none",
        "imagePullPolicy": "Never",
        "securityContext": _SECURITY,
    }
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"namespace": NAMESPACE, "name": name, "labels": {key: value}},
        "spec": {
            "nodeName": node,
            "tolerations": [{"operator": "Exists"}],
            "automountServiceAccountToken": False,
            "terminationGracePeriodSeconds": 1,
            "containers": [container],
        },
    }
