"""Reads Ingresses, and decides which namespace has each host. No I/O.

The cost of each function grows in proportion to its input, because any user of any namespace writes that input.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice

from kairos_apps.hostnames import SUFFIX, NameIndex, is_covered, is_selected, wildcard_of
from kairos_apps.states import Backend, Problem
from kairos_core.kubernetes.objects import MANAGED_BY
from kairos_core.model import Command
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.opt_outs import is_opt_out

KIND = "networking.k8s.io/v1/Ingress"

OWNER = "kairos-apps"
"""The value of the label MANAGED_BY on the objects that this plugin writes, and their field manager."""

FORMER_MANAGER = "unknown"
"""The field manager that the API server has recorded for the fields that Kairos wrote without naming one."""

OPT_OUT = "kairos.io/https"
"""An annotation. With the value "false", the object's hosts get no certificate from Kairos."""

PROBE = "kairos.io/probe"
"""An annotation with the path that a master requests from the object's hosts. With "false", it requests none."""

CLASS_ANNOTATION = "kubernetes.io/ingress.class"

MAX_NAME = 100
"""Characters of a name without the suffix, as for the records of the plugin `names`."""

MAX_PATHS = 20
"""Paths of one host that are followed to their Services. The controller serves the others too."""

MAX_OBJECT_HOSTS = 500
"""Hosts of one object. They share a certificate, and browsers refuse one of more than 100 kB."""

MAX_NAMESPACE_HOSTS = 2500
"""Hosts of one namespace, so that it can take neither all of MAX_HOSTS nor the master's CPU."""

MAX_HOSTS = 5000
"""Hosts of a cluster. Their record must fit into a ConfigMap, which has at most 1 MiB."""

MAX_STEM = 200
"""Characters of an Ingress' name that go into the names of Kairos' objects. A name may have 253."""

_ENTRY_POINTS = "traefik.ingress.kubernetes.io/router.entrypoints"
_ROUTER_TLS = "traefik.ingress.kubernetes.io/router.tls"


@dataclass(frozen=True, slots=True, kw_only=True)
class Ingress:
    """The parts of an Ingress that this plugin needs. An HTTPRoute and its Gateways are described in the same way.

    `backends` has the hosts below .kairos. `tls` has the Secret that each of them uses, as NAMESPACE/NAME. `secrets`
    has all Secrets that the object names, and whether Kairos may fill them. `no_https` says why its hosts get no
    certificate from Kairos, and `problem` why it is not routed. `without_paths` has the hosts whose rules have none.

    It `is_own` if Kairos has created it, for the Ingress with the UID `owner`. It `has_added_tls` if its tls section
    is one that Kairos has left there.

    `custom_backends` has the hosts of other domains, and `custom_tls` those of them that are served over HTTPS.
    """

    kind: str = "Ingress"
    namespace: str
    name: str
    uid: str = ""
    created: str = ""
    backends: Mapping[str, tuple[Backend, ...]] = field(default_factory=dict)
    without_paths: frozenset[str] = frozenset()
    tls: Mapping[str, str] = field(default_factory=dict)
    secrets: Mapping[str, bool] = field(default_factory=dict)
    addresses: tuple[str, ...] = ()
    class_name: str = ""
    class_annotation: str = ""
    no_https: str = ""
    problem: Problem | None = None
    is_own: bool = False
    owner: str = ""
    has_added_tls: bool = False
    custom_backends: Mapping[str, tuple[Backend, ...]] = field(default_factory=dict)
    custom_tls: frozenset[str] = frozenset()
    probe: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}"

    def command(self, verb: str) -> str:
        """Return a kubectl command for this object."""
        return Command(f"kubectl {verb} {self.kind.lower()} -n {self.namespace} {self.name}")


@dataclass(slots=True)
class Hosts:
    """The oldest object of each accepted host, and the reason for each host of an object that is refused.

    `ingresses` are all objects within the limits of their namespace, the oldest first.
    """

    owners: dict[str, Ingress] = field(default_factory=dict)
    refused: list[tuple[str, Ingress, str]] = field(default_factory=list)
    ingresses: list[Ingress] = field(default_factory=list)

    def of(self, ingress: Ingress) -> list[str]:
        """Return those hosts of an object that its namespace has."""
        owners = self.owners
        return [host for host in _hosts_of(ingress) if host in owners and owners[host].namespace == ingress.namespace]


def own_name(name: str) -> str:
    """Return the name of the Ingress and the Secret that Kairos keeps for the Ingress with this name."""
    if len(name) > MAX_STEM:
        name = f"{name[:MAX_STEM].rstrip('.-')}-{hashlib.sha256(name.encode()).hexdigest()[:10]}"
    return f"{name}-kairos-tls"


def read_ingress(item: Object) -> Ingress:
    """Convert an Ingress that the API server has validated."""
    metadata = item["metadata"]
    spec = item.get("spec", {})
    namespace = metadata["namespace"]
    annotations = metadata.get("annotations") or {}
    backends = _read_rules(namespace, spec, custom=False)
    custom_backends = _read_rules(namespace, spec, custom=True)
    status = item.get("status", {}).get("loadBalancer", {}).get("ingress") or ()
    with_paths = {rule.get("host") for rule in spec.get("rules") or () if rule.get("http")}
    class_name = spec.get("ingressClassName") or ""
    return Ingress(
        namespace=namespace,
        name=metadata["name"],
        uid=metadata.get("uid", ""),
        created=metadata.get("creationTimestamp", ""),
        backends=backends,
        without_paths=frozenset({*backends, *custom_backends} - with_paths),
        tls=_secret_of_each(backends, namespace, spec),
        secrets=_named_secrets(namespace, spec, may_fill=leaves_secrets_to_kairos(annotations)),
        addresses=tuple(each["ip"] for each in status if each.get("ip")),
        class_name=class_name,
        # The field takes precedence, and the API server refuses a new Ingress in which the two differ.
        class_annotation="" if class_name else annotations.get(CLASS_ANNOTATION, "")[:253],
        no_https=reason_for_no_https(annotations),
        is_own=(metadata.get("labels") or {}).get(MANAGED_BY) == OWNER,
        owner=next((each["uid"] for each in metadata.get("ownerReferences") or ()), ""),
        has_added_tls=_has_added_tls(item),
        custom_backends=custom_backends,
        custom_tls=_with_https(custom_backends, spec, annotations),
        probe=read_probe(annotations),
    )


def read_probe(annotations: Mapping[str, str]) -> str:
    """Return the value of the annotation PROBE, or ""."""
    return annotations.get(PROBE, "").strip()[:200]


def _with_https(hosts: Iterable[str], spec: Object, annotations: Mapping[str, str]) -> frozenset[str]:
    """A host needs no Secret for HTTPS if the controller has a default certificate, or gets one itself."""
    listed = {host for entry in spec.get("tls") or () for host in entry.get("hosts") or ("",)}
    is_for_all = (
        "" in listed or annotations.get(_ROUTER_TLS) == "true" or "websecure" in annotations.get(_ENTRY_POINTS, "")
    )
    return frozenset(host for host in hosts if is_for_all or is_covered(host, listed))


def reason_for_no_https(annotations: Mapping[str, str]) -> str:
    """Return why an object with these annotations wants no certificate, or ""."""
    if is_opt_out(annotations.get(OPT_OUT)):
        return f'has the annotation {OPT_OUT}: "{annotations[OPT_OUT].strip()}"'
    if annotations.get(_ENTRY_POINTS, "").strip() == "web":
        return "is limited to Traefik's entry point for HTTP"
    return ""


def leaves_secrets_to_kairos(annotations: Mapping[str, str]) -> bool:
    """Return False if an object's annotations say that something else creates the Secrets that it names."""
    is_managed = any("cert-manager.io/" in name or name == "kubernetes.io/tls-acme" for name in annotations)
    return not is_managed and not is_opt_out(annotations.get(OPT_OUT))


def shortest_paths(backends: Iterable[Backend]) -> tuple[Backend, ...]:
    """Return up to MAX_PATHS different backends, the shortest path first."""
    return tuple(sorted(dict.fromkeys(backends), key=lambda each: len(each.path))[:MAX_PATHS])


def _read_rules(namespace: str, spec: Object, *, custom: bool) -> dict[str, tuple[Backend, ...]]:
    found: dict[str, list[Backend]] = {}
    default = [{"backend": spec.get("defaultBackend") or {}}]
    for rule in spec.get("rules") or ():
        host = rule.get("host", "")
        if not is_selected(host, custom=custom):
            continue
        if host not in found and len(found) > MAX_OBJECT_HOSTS:  # the first one over the limit is kept, to report it
            continue
        backends = found.setdefault(host, [])
        for path in (rule.get("http") or {}).get("paths") or default:
            if service := path["backend"].get("service"):
                port = service["port"].get("number") or service["port"].get("name")
                backends.append(Backend((path.get("path") or "/")[:200], namespace, service["name"], str(port)))
    return {host: shortest_paths(backends) for host, backends in found.items()}


def _secret_of_each(hosts: Iterable[str], namespace: str, spec: Object) -> dict[str, str]:
    """Return the Secret of each host that a tls entry covers. An entry without hosts covers all."""
    listed: dict[str, str] = {}
    for entry in spec.get("tls") or ():
        if secret := entry.get("secretName"):
            for host in entry.get("hosts") or ("",):
                listed.setdefault(host, f"{namespace}/{secret}")
    found = {host: listed.get(host) or listed.get(wildcard_of(host)) or listed.get("", "") for host in hosts}
    return {host: secret for host, secret in found.items() if secret}


def _named_secrets(namespace: str, spec: Object, *, may_fill: bool) -> dict[str, bool]:
    """A Secret that is also meant for another domain needs another CA."""
    are_all_own = all(rule.get("host", "").endswith(SUFFIX) for rule in spec.get("rules") or ())
    secrets: dict[str, bool] = {}
    for entry in spec.get("tls") or ():
        if secret := entry.get("secretName"):
            key = f"{namespace}/{secret}"
            is_own = all(host.endswith(SUFFIX) for host in entry["hosts"]) if entry.get("hosts") else are_all_own
            secrets[key] = secrets.get(key, may_fill) and is_own
    return secrets


def _has_added_tls(item: Object) -> bool:
    metadata = item["metadata"]
    secret = f"{metadata['name'][:MAX_STEM].rstrip('.-')}-kairos-tls"
    if [each.get("secretName") for each in item.get("spec", {}).get("tls") or ()] != [secret]:
        return False
    entries = metadata.get("managedFields") or ()
    managers = {each.get("manager") for each in entries if "f:tls" in each.get("fieldsV1", {}).get("f:spec", {})}
    return managers == {FORMER_MANAGER}


def assign_hosts(
    ingresses: Iterable[Ingress], reserved: Collection[str], holders: Mapping[str, str] | None = None
) -> Hosts:
    """Give each host to a namespace. `reserved` has the names of machines and signed records, without the suffix.

    `holders` has the namespace that each host had before. It keeps the host for as long as one of its objects lists it.
    A free host goes to the oldest object.
    """
    hosts = Hosts()
    _admit(_oldest_first(ingresses), hosts)
    holders = holders or {}
    claims = [(host, ingress) for ingress in hosts.ingresses for host in _hosts_of(ingress)]
    claims.sort(key=lambda claim: holders.get(claim[0]) != claim[1].namespace)
    machines = NameIndex()
    for name in reserved:
        machines.add(name + SUFFIX, "")
    taken = NameIndex()
    for host, ingress in claims:
        if host in hosts.owners and hosts.owners[host].namespace == ingress.namespace:
            continue
        if reason := _refusal(host, ingress.namespace, machines, taken):
            hosts.refused.append((host, ingress, reason))
        elif len(hosts.owners) >= MAX_HOSTS:
            hosts.refused.append((host, ingress, f"the cluster has more than {MAX_HOSTS} hosts below {SUFFIX}"))
        else:
            hosts.owners[host] = ingress
            taken.add(host, ingress.namespace)
    return hosts


def custom_hosts(ingresses: Iterable[Ingress]) -> dict[str, list[Ingress]]:
    """Return the objects that list each host outside .kairos, the oldest first. Hosts over a limit are left out."""
    found: dict[str, list[Ingress]] = {}
    counts: Counter[str] = Counter()
    for ingress in _oldest_first(each for each in ingresses if each.custom_backends):
        for host in islice(ingress.custom_backends, MAX_OBJECT_HOSTS):
            counts[ingress.namespace] += 1
            if counts[ingress.namespace] <= MAX_NAMESPACE_HOSTS and (host in found or len(found) < MAX_HOSTS):
                found.setdefault(host, []).append(ingress)
    return found


def _oldest_first(ingresses: Iterable[Ingress]) -> list[Ingress]:
    return sorted(ingresses, key=lambda each: (each.created, each.namespace, each.name, each.kind))


def _hosts_of(ingress: Ingress) -> Iterable[str]:
    return islice(ingress.backends, MAX_OBJECT_HOSTS)


def _admit(ingresses: Sequence[Ingress], hosts: Hosts) -> None:
    """Apply the limits of an object and of a namespace. Only the first host over a limit is reported."""
    counts: Counter[str] = Counter()
    for ingress in ingresses:
        if not ingress.backends:
            continue
        counts[ingress.namespace] += min(len(ingress.backends), MAX_OBJECT_HOSTS)
        if counts[ingress.namespace] > MAX_NAMESPACE_HOSTS:
            reason = f"the namespace lists more than {MAX_NAMESPACE_HOSTS} hosts below {SUFFIX}"
            hosts.refused.append((next(iter(ingress.backends)), ingress, reason))
            continue
        hosts.ingresses.append(ingress)
        for host in islice(ingress.backends, MAX_OBJECT_HOSTS, MAX_OBJECT_HOSTS + 1):
            reason = f"only the first {MAX_OBJECT_HOSTS} hosts of an {ingress.kind} are used"
            hosts.refused.append((host, ingress, reason))


def _refusal(host: str, namespace: str, machines: NameIndex, taken: NameIndex) -> str:
    name = host.removesuffix(SUFFIX)
    if name == "*":
        return "browsers accept no certificate for it"
    if len(name) > MAX_NAME:
        return f"it has more than {MAX_NAME} characters before {SUFFIX}"
    if machines.rival(host, namespace):
        return "a machine or a signed record has this name"
    if rival := taken.rival(host, namespace):
        return f"the namespace {rival[1]} has {rival[0]}. The ingress controller may still route its paths"
    return ""
