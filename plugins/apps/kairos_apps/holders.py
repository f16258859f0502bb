"""Records which namespace has each host, and has the API server protect those hosts. No I/O.

The record is a ConfigMap in kube-system, so it outlives a master, and the users of other namespaces cannot change it.
Names and certificates alone would not protect a host: an ingress controller merges the paths of all namespaces.

Source: kubernetes.io, reference/access-authn-authz/validating-admission-policy.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kairos_apps.changes import Action, Change, Target
from kairos_apps.gateways import GROUP
from kairos_sdk.kubernetes.client import Object

NAME = "kairos-hosts"
RECORD = Target("ConfigMap", "kube-system", NAME)

POLICY = Target("admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy", "", NAME)
BINDING = Target(f"{POLICY.kind}Binding", "", NAME)

_HOSTS_OF = """{0} == null ? [] : request.kind.kind == 'Ingress'
    ? (has({0}.spec.rules) ? {0}.spec.rules.filter(rule, has(rule.host)).map(rule, rule.host) : [])
    : (has({0}.spec.hostnames) ? {0}.spec.hostnames : [])"""

# A lookup is cheap, but a search in all hosts could pass the API server's limit of cost. So it is only for wildcards.
# A host that the object already has is let through, so that a conflict from earlier times stops no upgrade.
_TAKEN = """variables.hosts.filter(host, host.endsWith('.kairos') && (host.startsWith('*.')
    ? variables.holders.exists(key, key.endsWith(host.substring(1)) && variables.holders[key] != request.namespace)
    : [string(host), '_' + host.substring(host.indexOf('.'))].exists(key,
        key in variables.holders && variables.holders[key] != request.namespace))
    && !(host in variables.before))"""

# The API server needs seconds of CPU time to go through tens of thousands of rules.
_IS_SMALL = "request.kind.kind != 'Ingress' || !has(object.spec.rules) || size(object.spec.rules) <= 2000"

# Administrators often serve several namespaces under one host, and could change the other namespace anyway.
_IS_ADMINISTRATOR = "authorizer.group('networking.k8s.io').resource('ingresses').check('create').allowed()"


def read_holders(item: Object) -> dict[str, str]:
    """Return the namespace of each host in the record."""
    return {key.replace("_", "*"): namespace for key, namespace in (item.get("data") or {}).items()}


def record_changes(recorded: Mapping[str, str], holders: Mapping[str, str]) -> Iterator[Change]:
    """Yield the write that brings the record up to date. A key of a ConfigMap cannot have a "*", nor a host a "_"."""
    changed = (host for host in recorded.keys() | holders.keys() if recorded.get(host) != holders.get(host))
    if data := {host.replace("*", "_"): holders.get(host) for host in changed}:
        yield Change(Action.APPLY, RECORD, {"data": data})


def policy_changes() -> list[Change]:
    """Return the writes for the admission policy. If it cannot be evaluated, the API server admits the object."""
    resources = (("networking.k8s.io", "ingresses"), (GROUP, "httproutes"))
    rules = [
        {"apiGroups": [group], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "resources": [resource]}
        for group, resource in resources
    ]
    variables = {
        "holders": "has(params.data) ? params.data : {}",
        "hosts": _HOSTS_OF.format("object"),
        "before": _HOSTS_OF.format("oldObject"),
        "taken": _TAKEN,
    }
    validation = {
        "expression": f"size(variables.taken) == 0 || {_IS_ADMINISTRATOR}",
        "messageExpression": "'another namespace has the host ' + string(variables.taken[0]) + '. Choose another one'",
    }
    policy = {
        "failurePolicy": "Ignore",
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConstraints": {"resourceRules": rules},
        "matchConditions": [{"name": "small", "expression": _IS_SMALL}],
        "variables": [{"name": name, "expression": expression} for name, expression in variables.items()],
        "validations": [validation],
    }
    binding = {
        "policyName": NAME,
        "paramRef": {"namespace": RECORD.namespace, "name": NAME, "parameterNotFoundAction": "Allow"},
        "validationActions": ["Deny"],
    }
    return [Change(Action.APPLY_ONCE, POLICY, {"spec": policy}), Change(Action.APPLY_ONCE, BINDING, {"spec": binding})]
