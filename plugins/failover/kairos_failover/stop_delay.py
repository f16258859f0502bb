"""Decides whether the pods of k3s' CoreDNS and Traefik keep serving for a while after their deletion. No I/O.

As k3s installs them, both exit at once, while the other nodes still send them requests. Each upgrade replaces them.
Traefik also passes its readiness probe before it has read the Ingresses, and answers 404 meanwhile. So its start is
delayed too. A change of the probe would not last, because its chart sets that.

Source: kubernetes.io, concepts/containers/container-lifecycle-hooks; KEP-3960.
"""

from collections.abc import Mapping

from kairos_core.version import version_numbers
from kairos_failover import spreading
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.ownership import managers_of

SECONDS = 20
"""A node learns of a deletion within a second, unless its k3s is restarting. Each drain of such a pod takes as long."""

START_SECONDS = 10
"""Seconds before a new Traefik is probed. It reads the Ingresses within one, or within several on a busy machine."""

RECORD = "kairos.io/stop-delay"
"""The annotation of a Deployment to which Kairos has added the hooks."""

_HOOK = {"sleep": {"seconds": SECONDS}}
_START_HOOK = {"sleep": {"seconds": START_SECONDS}}
_FIRST_VERSION = (1, 30)


def patch_for(deployment: Object, nodes: Mapping[str, Object], *, is_on: bool) -> Object | None:
    """Return the merge patch that adds or removes the hooks, or None. Kubernetes then replaces the pods one by one."""
    containers = deployment["spec"]["template"]["spec"].get("containers") or ()
    name = deployment["metadata"]["name"]
    main = next((each for each in containers if each.get("name") == name), None)
    if main is None:
        return None
    hooks = main.get("lifecycle") or {}
    is_wanted = is_on and _is_possible(deployment, nodes)
    is_ours = hooks.get("preStop") == _HOOK and RECORD in (deployment["metadata"].get("annotations") or {})
    own = {"preStop": _HOOK} if name == spreading.DNS else {"preStop": _HOOK, "postStart": _START_HOOK}
    if is_wanted and not hooks.get("preStop"):
        hooks = own | {key: hook for key, hook in hooks.items() if hook}
    elif is_ours and not is_wanted:
        hooks = {key: hook for key, hook in hooks.items() if hook != own.get(key)}
    else:
        return None
    changed = [{**each, "lifecycle": hooks} if each is main else each for each in containers]
    spec: dict[str, Object] = {"template": {"spec": {"containers": changed}}}
    if is_wanted and name == spreading.DNS and spreading.replicas_of(deployment) == 1:
        # Otherwise the only pod stops before the new one is ready. k3s resets this field when it starts.
        spec["strategy"] = {"rollingUpdate": {"maxUnavailable": 0}}
    return {"metadata": {"annotations": {RECORD: "true" if is_wanted else None}}, "spec": spec}


def _is_possible(deployment: Object, nodes: Mapping[str, Object]) -> bool:
    """Return False if the pods are not k3s', or if a new pod may have to wait until the old one is gone."""
    managers = managers_of(deployment, "spec", "template", "spec", "containers")
    if not any(spreading.is_of_k3s(each, deployment) for each in managers):
        return False
    if deployment["spec"]["template"]["spec"].get("terminationGracePeriodSeconds", 30) <= SECONDS:
        return False
    versions = (node["status"]["nodeInfo"]["kubeletVersion"] for node in nodes.values())
    is_known = all(version_numbers(each) >= _FIRST_VERSION for each in versions if each)
    return is_known and not spreading.objection_of_template(deployment)
