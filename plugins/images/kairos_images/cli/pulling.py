"""Makes nodes pull a tag again. With `imagePullPolicy: IfNotPresent`, a node keeps the tag's first image otherwise.

Kubernetes has no request for a pull. So each node gets a Job whose pod has `imagePullPolicy: Always`, and a command
that does not exist: nothing of the image runs. Kubernetes deletes the Job afterwards, even if this command has ended.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections.abc import Collection, Sequence
from contextlib import suppress

from kairos_app.cli.progress import Progress
from kairos_core import ControlError, EngineError
from kairos_images.catalog import REGISTRY, Image
from kairos_images.cli.terminal import say
from kairos_images.records import MANAGED_BY, OWNER, containers_of, is_finished
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.pods import read_pod

NAMESPACE = "kube-system"

LISTED_IMAGES = 50
"""The most images in a Node's status, by the kubelet's default `nodeStatusMaxImages`."""

LISTED_NAMES = 5
"""The most names of one image in a Node's status. The digests come first, so its tags may be missing."""

ATTEMPTS = 3
"""Pulls of one node. It gets the earlier image if the signed tag has not reached its agent yet."""

FAILING_TIME = 60.0
"""Seconds for which a pull may fail. The kubelet tries again after 10 s, and after 20 s more."""

KEEP_FINISHED = 60
"""Seconds for which a finished Job stays, so that its pod can be read."""

WAIT_FOR_NODE = 90 * 86400
"""Seconds for which a Job waits for a node that is offline."""

POLL = 1.0
"""Seconds between two reads while Kubernetes works."""

_JOB = "batch/v1/Job"
_RUN = "kairos.io/pull"


def may_have_earlier(node: Object, image: Image) -> bool:
    """Return True if a node may have another image under the tag. Other nodes are spared the download."""
    status = node.get("status", {})
    listed = status.get("images") or ()
    is_complete = len(listed) < LISTED_IMAGES
    for names in (each.get("names") or () for each in listed):
        is_new = any(name.endswith(image.digest) for name in names)
        if f"{REGISTRY}/{image.name}" in names:
            return not is_new
        if len(names) >= LISTED_NAMES and not is_new and any(name.startswith(f"{REGISTRY}/") for name in names):
            is_complete = False
    return not is_complete and status.get("nodeInfo", {}).get("architecture") in image.architectures


async def pull_tag(client: KubernetesClient, image: Image, known: Collection[str], progress: Progress) -> set[str]:
    """Have the `known` nodes pull a tag, and all others that may have an earlier image. Raises KairosError.

    Return the digests under which they report the image. A node that also has it from elsewhere may give that one.
    """
    waiting = []
    async for node in client.scan("Node"):
        name = node["metadata"]["name"]
        if name in known or may_have_earlier(node, image):
            if _is_ready(node):
                waiting.append(name)
            else:
                await _pull_later(client, image, name)
    digests: set[str] = set()
    for _ in range(ATTEMPTS):
        results = await _pull_now(client, image, waiting, progress) if waiting else {}
        digests |= {by_digest for _, by_digest in results.values()}
        waiting = [node for node, (by_tag, by_digest) in results.items() if by_tag != by_digest]
    if waiting:
        raise ControlError(f"{waiting[0]} still gets an earlier image for {image.name}. See: kairos status")
    return digests


async def _pull_later(client: KubernetesClient, image: Image, node: str) -> None:
    run = hashlib.sha256(f"{image.name} {node}".encode()).hexdigest()[:10]
    job = _job(run, 0, node, [f"{REGISTRY}/{image.name}"])
    if await client.get(_JOB, NAMESPACE, job["metadata"]["name"]) is None:
        await client.create(job)
    say(f"{node} is not ready. It pulls {image.name} when it returns.")


async def _pull_now(
    client: KubernetesClient, image: Image, nodes: Sequence[str], progress: Progress
) -> dict[str, tuple[str, str]]:
    """Return for each node the digests that it reports for the tag, and for the reference with the digest."""
    run = secrets.token_hex(5)
    names = []
    try:
        for number, node in enumerate(nodes):
            job = await client.create(_job(run, number, node, [f"{REGISTRY}/{image.name}", image.reference]))
            names.append(job["metadata"]["name"])
        return await _wait_for_pulls(client, run, nodes, progress)
    finally:
        for name in names:
            with suppress(EngineError):  # to delete the Job would leave its pod
                await client.patch(
                    _JOB, NAMESPACE, name, {"spec": {"activeDeadlineSeconds": 1, "ttlSecondsAfterFinished": 0}}
                )


async def _wait_for_pulls(
    client: KubernetesClient, run: str, nodes: Sequence[str], progress: Progress
) -> dict[str, tuple[str, str]]:
    results: dict[str, tuple[str, str]] = {}
    failing: dict[str, Progress] = {}
    while True:
        for pod in await client.list("Pod", f"{_RUN}={run}", namespace=NAMESPACE):
            node = pod["spec"]["nodeName"]
            by_tag, by_digest = containers_of("Pod", pod)
            trouble = read_pod(pod).trouble
            if by_tag.running and by_digest.running:
                results[node] = by_tag.running, by_digest.running
            elif node not in results and trouble and trouble.is_stuck:
                patience = failing.setdefault(node, Progress(FAILING_TIME))
                if is_finished(pod) or patience.is_over:
                    raise ControlError(f"{node} cannot pull the image: {trouble.message}. See: kairos doctor")
        if not (missing := [node for node in nodes if node not in results]):
            return results
        if progress.is_over:
            raise ControlError(
                f"{missing[0]} has not pulled the image in time. Try again with a longer --timeout, "
                f"and see: kubectl describe jobs,pods -n {NAMESPACE} -l {MANAGED_BY}={OWNER}"
            )
        progress.report(f"Pulling the image on {', '.join(missing[:3])}")
        await asyncio.sleep(POLL)


def _is_ready(node: Object) -> bool:
    conditions = node.get("status", {}).get("conditions") or ()
    return any((each["type"], each["status"]) == ("Ready", "True") for each in conditions)


def _job(run: str, number: int, node: str, images: Sequence[str]) -> Object:
    labels = {MANAGED_BY: OWNER, _RUN: run}
    container = {
        "imagePullPolicy": "Always",
        "command": ["/dev/null/pull-only"],  # no image can have this file
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    pod = {
        "nodeName": node,
        "tolerations": [{"operator": "Exists"}],
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "securityContext": {"runAsNonRoot": True, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{"name": f"image-{index}", "image": image, **container} for index, image in enumerate(images)],
    }
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"namespace": NAMESPACE, "name": f"kairos-pull-{run}-{number}", "labels": labels},
        "spec": {
            "backoffLimit": 0,
            "activeDeadlineSeconds": WAIT_FOR_NODE,
            "ttlSecondsAfterFinished": KEEP_FINISHED,
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }
