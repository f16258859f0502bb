"""The admission policies for the reserved ports. No I/O.

Each node's own rules keep a Service from receiving the traffic. They cannot stop kube-proxy from rejecting it, as it
does for a Service without ready pods. So such a Service must not get the nodes' addresses at all.
Source: kubernetes.io, reference/access-authn-authz/validating-admission-policy and reference/using-api/cel.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Network

from kairos_core.interfaces.job import ReservedPort
from kairos_sdk.firewall.reserved_ports import purposes_of
from kairos_sdk.kubernetes.client import Object

HOST_PORTS = "kairos-host-ports"
SERVICES = "kairos-service-ports"

_VERSION = "admissionregistration.k8s.io/v1"

_SERVICE_LB_LABEL = "svccontroller.k3s.cattle.io/svcname"

_POD = "request.kind.kind == 'Pod' ? object.spec : object.spec.template.spec"

# The pods of the control plane have the node's network. Their ports are real sockets, which take nothing.
_TAKEN_BY_POD = """has(variables.pod.hostNetwork) && variables.pod.hostNetwork ? [] : variables.pod.containers
    .filter(container, has(container.ports))
    .map(container, container.ports
        .filter(port, has(port.hostPort) && (!has(port.hostIP) || port.hostIP in ['0.0.0.0', '::']))
        .map(port, port.protocol + ' port ' + string(port.hostPort))
        .filter(port, port in variables.reserved))
    .filter(ports, size(ports) > 0)
    .map(ports, ports[0])"""

# No object lists the nodes' LAN addresses, so every external IP may be one.
_IS_ON_NODES = """{0} != null && has({0}.spec.ports) && (
    has({0}.spec.externalIPs) && size({0}.spec.externalIPs) > 0
    || {0}.spec.type == 'LoadBalancer' && has({0}.status.loadBalancer.ingress)
        && {0}.status.loadBalancer.ingress.exists(each, has(each.ip) && {1}))"""

_PORTS_ON_NODES = f"{_IS_ON_NODES} ? {{0}}.spec.ports.map(port, port.protocol + ' port ' + string(port.port)) : []"

# A port that the Service already has is let through, so that a conflict from earlier times stops no other change.
_TAKEN_BY_SERVICE = "variables.ports.filter(port, port in variables.reserved && !(port in variables.before))"

_VALIDATION = {
    "expression": "size(variables.taken) == 0",
    "messageExpression": "'the nodes need ' + string(variables.taken[0]) + ' for '"
    " + string(variables.reserved[variables.taken[0]]) + ', and keep it. Choose another port'",
}


def policies(ports: Iterable[ReservedPort], pool: IPv4Network | None) -> list[Object]:
    """Return the policies and their bindings. `pool` has the nodes' addresses, if Kubernetes uses the VPN."""
    reserved = json.dumps(
        {f"{protocol.upper()} port {number}": purpose for (protocol, number), purpose in purposes_of(ports).items()}
    )
    return [*_for_host_ports(reserved), *_for_services(reserved, pool)]


def _for_host_ports(reserved: str) -> list[Object]:
    """Refuse ServiceLB's pods, so that it leaves their Service pending. A user's own pod starts, without that port."""
    pods = _rule("", ["pods"], ["CREATE"])
    workloads = _rule("apps", ["deployments", "daemonsets", "statefulsets"], ["CREATE", "UPDATE"])
    service_lb = {
        "resourceRules": [pods],
        "objectSelector": {"matchExpressions": [{"key": _SERVICE_LB_LABEL, "operator": "Exists"}]},
    }
    return [
        _policy(HOST_PORTS, [pods, workloads], {"reserved": reserved, "pod": _POD, "taken": _TAKEN_BY_POD}),
        _binding(HOST_PORTS, HOST_PORTS, validationActions=["Warn"]),
        _binding("kairos-servicelb", HOST_PORTS, validationActions=["Deny"], matchResources=service_lb),
    ]


def _for_services(reserved: str, pool: IPv4Network | None) -> list[Object]:
    """Refuse a reserved port to a Service with external IPs, or one that already has the address of a node."""
    is_in_pool = f"cidr('{pool}').containsIP(string(each.ip))" if pool else "false"
    variables = {
        "reserved": reserved,
        "ports": _PORTS_ON_NODES.format("object", is_in_pool),
        "before": _PORTS_ON_NODES.format("oldObject", is_in_pool),
        "taken": _TAKEN_BY_SERVICE,
    }
    return [
        _policy(SERVICES, [_rule("", ["services"], ["CREATE", "UPDATE"])], variables),
        _binding(SERVICES, SERVICES, validationActions=["Deny"]),
    ]


def _rule(group: str, resources: list[str], operations: list[str]) -> Object:
    return {"apiGroups": [group], "apiVersions": ["v1"], "operations": operations, "resources": resources}


def _policy(name: str, rules: list[Object], variables: Mapping[str, str]) -> Object:
    spec = {
        "failurePolicy": "Ignore",
        "matchConstraints": {"resourceRules": rules},
        "variables": [{"name": key, "expression": expression} for key, expression in variables.items()],
        "validations": [_VALIDATION],
    }
    return {"apiVersion": _VERSION, "kind": "ValidatingAdmissionPolicy", "metadata": {"name": name}, "spec": spec}


def _binding(name: str, policy: str, **fields: object) -> Object:
    return {
        "apiVersion": _VERSION,
        "kind": "ValidatingAdmissionPolicyBinding",
        "metadata": {"name": name},
        "spec": {"policyName": policy, **fields},
    }
