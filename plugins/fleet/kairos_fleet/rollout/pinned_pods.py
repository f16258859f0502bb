"""Names the pods that no other node can run, for the plan of a rollout that drains their nodes. No I/O."""

from collections.abc import Iterator, Mapping, Sequence

from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.local_volumes import nodes_of
from kairos_sdk.kubernetes.pods import claim_sources
from kairos_sdk.kubernetes.purposes import purpose_of
from kairos_sdk.kubernetes.scheduling import may_run
from kairos_sdk.kubernetes.tables import key_of

MAX_PODS = 20
"""Pods that a plan names, so that it stays short. The others are only counted."""

MAX_LINES = MAX_PODS + 2
"""Lines of a description: the pods, a heading, and the number of further pods."""


def describe_pinned(
    pods: Mapping[str, Sequence[Object]], nodes: Sequence[Object], volumes: Sequence[Object]
) -> list[str]:
    """Return the lines of a plan that drains these pods, which are given by node. There are none if all can move."""
    claims = (each["spec"]["claimRef"] for each in volumes if "claimRef" in each["spec"] and len(nodes_of(each)) == 1)
    local = {f"{each['namespace']}/{each['name']}" for each in claims}
    found = sorted(line for node, each in pods.items() for line in _pinned(node, each, nodes, local))
    if not found:
        return []
    lines = ["These pods cannot move, so they are down during their node's turn:"]
    lines += (f"  {line}" for line in found[:MAX_PODS])
    if len(found) > MAX_PODS:
        lines.append(f"  and {len(found) - MAX_PODS} more pods")
    return lines


def _pinned(node: str, pods: Sequence[Object], nodes: Sequence[Object], local: set[str]) -> Iterator[str]:
    others = [each for each in nodes if each["metadata"]["name"] != node]
    for pod in pods:
        metadata = pod["metadata"]
        if not any(each.get("controller") for each in metadata.get("ownerReferences", ())):
            continue  # the plan says that it is deleted
        claims = [each["claimName"] for each in claim_sources(pod["spec"]).values()]
        is_essential = purpose_of(metadata["namespace"], metadata.get("labels") or {}) is not None
        if bound := [each for each in claims if f"{metadata['namespace']}/{each}" in local]:
            reason = f"has the local volume {bound[0]}"
        elif not any(may_run(pod["spec"] | {"nodeName": ""}, each) for each in others):
            reason = "may run on no other node"
        elif is_essential and claims:
            reason = f"has the volume {claims[0]}"
        else:
            continue
        exception = ". It is not evicted, so only a reboot stops it" if is_essential else ""
        yield f"{node}: {key_of(pod)}, which {reason}{exception}"
