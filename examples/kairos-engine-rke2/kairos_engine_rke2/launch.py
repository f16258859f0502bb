"""Turns a plan into RKE2's command line, variables and manifests. No I/O."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Sequence

from kairos_core import EngineError, Inbound, NodePlan, Role, SecretStr, ServiceSettings
from kairos_engine_rke2.paths import CANAL_MANIFEST, DATA, DATABASE, HAD_DATABASE, SERVICE
from kairos_sdk.service.definition import File, Service

PODS = "10.42.0.0/16"
SERVICES = "10.43.0.0/16"
JOIN_PORT = 9345  # `EngineStatus.port` must stay the API's 6443, because kubectl uses it too
API_PORTS = ("6443/tcp", f"{JOIN_PORT}/tcp")
INBOUND = Inbound((*API_PORTS, "2379-2381/tcp", "10250/tcp", "9099/tcp", "8472/udp"), (PODS, SERVICES), API_PORTS)


class ServerSettings(ServiceSettings):
    """The section `rke2`."""


class AgentSettings(ServiceSettings):
    """The section `rke2-agent`."""


def service_for(plan: NodePlan, own: ServiceSettings) -> Service:
    """Turn the plan into a command line. Secrets go into the environment, which other users cannot read."""
    plan.check()
    if plan.join is None and plan.role in (Role.WORKER, Role.HA):
        raise EngineError(f"a node with the role {plan.role} needs a server to join. Wait for a master.")
    if plan.datastore or plan.attachment.endpoint:
        raise EngineError("this engine supports neither p2p.auto.ha.external_db nor kubevip. Remove the setting.")
    arguments = ["server" if plan.role.is_master else "agent", f"--node-name={plan.node_name}"]
    environment = {**own.env, "KAIROS_INTERFACE": SecretStr(plan.attachment.made)}  # a new interface needs a restart
    if plan.attachment.node_ip:
        arguments.append(f"--node-ip={plan.attachment.node_ip}")
    if plan.role.is_master:
        arguments += [f"--cluster-cidr={PODS}", f"--service-cidr={SERVICES}"]
        arguments += [f"--tls-san={name}" for name in plan.tls_names]
    if plan.join:
        arguments.append(f"--server={plan.join.server.rpartition(':')[0]}:{JOIN_PORT}")
        environment["RKE2_TOKEN"] = plan.join.token
    elif plan.cluster_token:
        environment["RKE2_TOKEN"] = plan.cluster_token
    if plan.worker_token:
        environment["RKE2_AGENT_TOKEN"] = password_of(plan.worker_token.get_secret_value())
    arguments += [word for each in own.args for word in shlex.split(each)]
    passwords = f"{DATA}/server/cred/passwd"  # after a restore, it must not be newer than the datastore
    return Service(SERVICE, tuple(arguments), environment, guard=(HAD_DATABASE, DATABASE), backdated=passwords)


def canal_manifest(interface: str) -> File:
    """Return the manifest that sends pod traffic through an interface. RKE2 has no flag --flannel-iface."""
    manifest = {
        "apiVersion": "helm.cattle.io/v1",
        "kind": "HelmChartConfig",
        "metadata": {"name": "rke2-canal", "namespace": "kube-system"},
        "spec": {"valuesContent": json.dumps({"flannel": {"iface": interface}})},
    }
    return File(CANAL_MANIFEST, json.dumps(manifest))


def password_of(token: str) -> SecretStr:
    """Return the last part of a join token, without the hash of the cluster's CA."""
    return SecretStr(token.strip().rpartition(":")[2])


def without_secrets(line: str, secrets: Sequence[str]) -> str:
    """Hide the service's secrets, and all join tokens, in a line of its log."""
    for secret in secrets:
        line = line.replace(secret, "***")
    return re.sub(r"K10[0-9a-f]+::\S+", "***", line)
