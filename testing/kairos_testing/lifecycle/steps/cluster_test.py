"""The step that runs `kairos cluster test`."""

from __future__ import annotations

import json

from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.lifecycle.kubernetes_api import ApiUnavailable
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.world import World

_OWN = "labelSelector=app.kubernetes.io/managed-by=kairos-cluster-test"


async def check_cluster(world: World) -> None:
    """The test passes, or names the nodes that are off or run no pods. It leaves no namespace and no pod."""
    runs_pods = world.engine.runs_pods
    timeout = world.patience if runs_pods else 10
    outcome = await world.terminal.attempt("cluster", "test", "--json", f"--image={BUSYBOX}", f"--timeout={timeout:g}")
    _, brace, rest = outcome.text.partition("{\n")
    if not brace:
        raise Violation(f"`{outcome.line}` has printed no result: {outcome.text}")
    report = json.loads(brace + rest)
    found = {node: results["pod"] for node, results in report["nodes"].items()}
    expected = {await world.node_of(host): "passed" if runs_pods else "failed" for host in world.live}
    off = {host.name for host in world.hosts.values() if not host.is_on}  # a restore may have left one without a Node
    expected |= {node: "failed" for node in found if world.machine_of(node) in off}
    if found != expected or (outcome.code == 0) != ("failed" not in expected.values()):
        raise Violation(f"`{outcome.line}` should report the pods {expected}, but exits with {outcome.code}: {report}")
    for resource in ("namespaces", "pods"):
        try:
            left = (await world.api.ask("GET", f"/api/v1/{resource}?{_OWN}"))["items"]
        except ApiUnavailable as error:
            raise Violation(f"a healthy cluster could not list its {resource}: {error}") from None
        if left:
            raise Violation(f"`{outcome.line}` has left the {resource} {[each['metadata']['name'] for each in left]}")
