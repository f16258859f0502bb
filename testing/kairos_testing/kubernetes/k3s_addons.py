"""Runs CoreDNS and Traefik on upstream Kubernetes with the settings that decide how k3s survives the loss of a node.

These are the number of pods, their placement, their volumes and their readiness probes.
Source: k3s-io/k3s, manifests/coredns.yaml and manifests/traefik.yaml; Traefik's Helm chart, values.yaml.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from kairos_testing.kubernetes.conda import fetch_package
from kairos_testing.kubernetes.distribution import Distribution
from kairos_testing.kubernetes.ingress import TRAEFIK, install_traefik
from kairos_testing.kubernetes.kubectl import Kubectl, eventually

Object = dict[str, Any]

TIMEOUT = 300.0
"""Seconds for which each step is repeated. A new API server on a busy host drops requests."""

_NAMESPACE = "kube-system"
_PROGRAM = "/programs/traefik"
_TOLERATIONS = (
    {"key": "CriticalAddonsOnly", "operator": "Exists"},
    {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists", "effect": "NoSchedule"},
)


def with_traefik(distribution: Distribution) -> Distribution:
    """Return a distribution whose containers have Traefik without a hostPath volume. Raises LabError."""
    program = fetch_package("traefik", TRAEFIK) / "bin/traefik"
    return replace(distribution, mounts={**distribution.mounts, _PROGRAM: program})


async def install_k3s_addons(kubectl: Kubectl) -> None:
    """Replace kubeadm's CoreDNS, and add Traefik, without waiting for them. Raises LabError.

    The machines need a distribution from `with_traefik`.
    """
    await eventually(lambda: install_traefik(kubectl), TIMEOUT)
    await _recreate(kubectl, "coredns", _change_coredns, manager="deploy@node-1")
    await _recreate(kubectl, "traefik", _change_traefik, manager="helm")


async def _recreate(kubectl: Kubectl, name: str, change: Callable[[Object], None], *, manager: str) -> None:
    """A patch would leave the former field managers, and look like the change of a user."""
    present = await eventually(lambda: kubectl.get("deployment", name, f"--namespace={_NAMESPACE}"), TIMEOUT)
    metadata = {"name": name, "namespace": _NAMESPACE, "labels": present["metadata"]["labels"]}
    wanted = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": present["spec"]}
    wanted["spec"]["template"]["spec"]["tolerations"] = _TOLERATIONS
    change(wanted)
    path = f"/run/tmp/{name}.json"
    kubectl.machine.path(path).write_text(json.dumps(wanted))
    options = ("--force", "--validate=false", f"--field-manager={manager}", f"--filename={path}")
    await eventually(lambda: kubectl.run("replace", *options), TIMEOUT)


def _change_coredns(deployment: Object) -> None:
    deployment["metadata"]["labels"]["kubernetes.io/name"] = "CoreDNS"
    deployment["metadata"]["annotations"] = {
        "objectset.rio.cattle.io/owner-gvk": "k3s.cattle.io/v1, Kind=Addon",
        "objectset.rio.cattle.io/owner-name": "coredns",
        "objectset.rio.cattle.io/owner-namespace": _NAMESPACE,
    }
    spec = deployment["spec"]
    del spec["replicas"]
    pod = spec["template"]["spec"]
    pod.pop("affinity", None)
    spread = {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule"}
    pod["topologySpreadConstraints"] = [{**spread, "labelSelector": spec["selector"]}]
    pod["containers"][0]["readinessProbe"]["periodSeconds"] = 2


def _change_traefik(deployment: Object) -> None:
    metadata = deployment["metadata"]
    metadata["labels"]["app.kubernetes.io/managed-by"] = "Helm"
    metadata["annotations"] = {"meta.helm.sh/release-name": "traefik", "meta.helm.sh/release-namespace": _NAMESPACE}
    spec = deployment["spec"]
    spec["strategy"] = {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": 1}}
    pod = spec["template"]["spec"]
    pod["terminationGracePeriodSeconds"] = 60
    pod["volumes"] = [{"name": name, "emptyDir": {}} for name in ("data", "tmp")]
    [container] = pod["containers"]
    container["command"] = [_PROGRAM]
    container["volumeMounts"] = [{"name": name, "mountPath": f"/{name}"} for name in ("data", "tmp")]
    container["readinessProbe"] |= {"initialDelaySeconds": 2, "periodSeconds": 10, "timeoutSeconds": 2}
    container["readinessProbe"]["failureThreshold"] = 1
