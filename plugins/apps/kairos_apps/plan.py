"""Decides, from one snapshot of the cluster, the state of each host, the ledger entry and the writes. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from kairos_apps.certificates import Certificate, Certificates, Signer, secrets_of_users
from kairos_apps.changes import Action, Change, Target
from kairos_apps.entry import Rows, with_problems
from kairos_apps.gateways import CHECK_GATEWAYS, Gateway, Route, as_custom_ingress, as_ingress
from kairos_apps.holders import POLICY, policy_changes, record_changes
from kairos_apps.ingresses import Hosts, Ingress, assign_hosts, custom_hosts, shortest_paths
from kairos_apps.listing import NOT_SERVED
from kairos_apps.states import NO_AUTHORITY, HostState, Problem
from kairos_core.model import Command, Remedy

KEY_SECRET = Target("Secret", "kube-system", "kairos-ca")
"""The Secret with the key of the cluster's CA."""

ROOT_NAME = "kairos-root-ca.crt"
"""The ConfigMap with the root certificate, in each namespace. It is named like Kubernetes' own, kube-root-ca.crt."""

MAX_ADDRESSES = 16
"""Addresses of the ingress controller that a host lists."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The observed cluster. Nothing in it changes afterwards, so another thread may read it.

    `recorded` has the namespace of each host in the ConfigMap, and `holders` in the last plan. `listed` has the hosts
    in the ledger. `internal` maps other addresses of the Nodes to those in the VPN. `roots` has the root certificate
    that each namespace has, `root` the current one, and `key` the public key of the cluster's CA.
    `users_secrets` and `states` are from the last plan. `unreadable` has the namespaces with an Ingress, an HTTPRoute
    or a Gateway that could not be read.
    """

    ingresses: Sequence[Ingress]
    routes: Sequence[Route]
    gateways: Mapping[str, Gateway]
    classes: Collection[str]
    secrets: Mapping[str, Certificate]
    reserved: Collection[str]
    recorded: Mapping[str, str]
    holders: Mapping[str, str]
    listed: Sequence[str]
    internal: Mapping[str, str]
    roots: Mapping[str, str]
    root: str
    key: str | None
    signer: Signer
    problems: Sequence[Problem]
    failures: Mapping[Target, str]
    now: datetime
    users_secrets: Collection[str] = ()
    unreadable: Collection[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The result of `make_plan`. `holders` has the namespace of each accepted host.

    `users_secrets` are those that Kairos must not create, even if they are deleted.
    """

    states: tuple[HostState, ...]
    holders: Mapping[str, str]
    users_secrets: Collection[str]
    entry: dict[str, Any]
    changes: Sequence[Change]


def make_plan(seen: Snapshot) -> Plan:
    """Compare what is with what should be. The cost grows in proportion to the number of hosts."""
    ingresses = [*seen.ingresses, *(as_ingress(each, seen.gateways) for each in seen.routes)]
    of_users = (each for each in ingresses if not each.is_own)
    hosts = assign_hosts(of_users, seen.reserved, {**seen.holders, **seen.recorded})
    users_secrets = secrets_of_users(seen.ingresses, seen.secrets, seen.users_secrets)
    certificates = Certificates(
        hosts=hosts,
        ingresses=ingresses,
        secrets=seen.secrets,
        of_users=users_secrets,
        signer=seen.signer,
        failures=seen.failures,
        now=seen.now,
    )
    accepted = list(_accepted_states(hosts, certificates, seen))
    rows = Rows(accepted, seen.listed)
    states = (
        *(each if each.host in rows.states else _without_name(each) for each in accepted),
        *_refused_states(hosts),
    )
    holders = {host: ingress.namespace for host, ingress in hosts.owners.items()}
    # An object that could not be read may still need its hosts and their certificates.
    doubtful = {host: namespace for host, namespace in seen.recorded.items() if namespace in seen.unreadable}
    changes = [*record_changes(seen.recorded, doubtful | holders), *certificates.changes(), *_changes_for_the_ca(seen)]
    changes = [
        each for each in changes if each.action is not Action.DELETE or each.target.namespace not in seen.unreadable
    ]
    if holders:
        changes += policy_changes()
    return Plan(
        states=(*states, *_custom_states(seen)),
        holders=holders,
        users_secrets=users_secrets,
        entry=with_problems(rows.fields() | _other_fields(seen), _problems_of(states, seen)),
        changes=_in_turns(changes, lambda change: change.target.namespace),
    )


def _accepted_states(hosts: Hosts, certificates: Certificates, seen: Snapshot) -> Iterator[HostState]:
    listing: dict[str, list[Ingress]] = {host: [] for host in hosts.owners}
    for ingress in hosts.ingresses:
        for host in hosts.of(ingress):
            listing[host].append(ingress)
    for host, ingresses in listing.items():
        problems = [_routing_problem(host, each, seen.classes) for each in ingresses]
        routed = ingresses[problems.index(None) if None in problems else 0]
        yield HostState(
            host=host,
            kind=ingresses[0].kind,
            namespace=ingresses[0].namespace,
            name=ingresses[0].name,
            backends=shortest_paths(backend for each in ingresses for backend in each.backends[host]),
            addresses=_addresses_of(routed, seen),
            has_certificate=certificates.has_certificate(host),
            problem=None if None in problems else problems[0],
            https_problem=certificates.problem_of(host),
            probe=_probe_of(ingresses),
        )


def _custom_states(seen: Snapshot) -> Iterator[HostState]:
    """Yield the hosts outside .kairos. The controller merges the paths of all namespaces, so this does too."""
    routes = (as_custom_ingress(each, seen.gateways) for each in seen.routes)
    for host, ingresses in custom_hosts((*seen.ingresses, *routes)).items():
        problems = [_routing_problem(host, each, seen.classes) for each in ingresses]
        served = [each for each, problem in zip(ingresses, problems, strict=True) if problem is None]
        routed = next((each for each in served if each.addresses), ingresses[0])
        yield HostState(
            host=host,
            kind=ingresses[0].kind,
            namespace=ingresses[0].namespace,
            name=ingresses[0].name,
            backends=shortest_paths(backend for each in ingresses for backend in each.custom_backends[host]),
            addresses=_addresses_of(routed, seen),
            has_certificate=any(host in each.custom_tls for each in ingresses),
            problem=None if None in problems else problems[0],
            probe=_probe_of(ingresses),
        )


def _addresses_of(ingress: Ingress, seen: Snapshot) -> tuple[str, ...]:
    return tuple(sorted({seen.internal.get(each, each) for each in ingress.addresses})[:MAX_ADDRESSES])


def _probe_of(ingresses: Sequence[Ingress]) -> str:
    """Only the namespace of the oldest object decides, so that no other can turn the probe off."""
    return next((each.probe for each in ingresses if each.probe and each.namespace == ingresses[0].namespace), "")


def _routing_problem(host: str, ingress: Ingress, classes: Collection[str]) -> Problem | None:
    """A controller leaves its addresses in the status when the class changes, so those do not prove much."""
    if ingress.problem:
        return Problem(f"{host} is not served: {ingress.problem.message}", ingress.problem.remedy)
    wanted = ingress.class_name or ("" if ingress.addresses else ingress.class_annotation)
    if wanted and classes and wanted not in classes:
        message = f"{host} is not served: the {ingress} has the class {wanted!a}, which does not exist"
        return Problem(message, Remedy(f"set ingressClassName to {min(classes)}: ", ingress.command("edit")))
    if host in ingress.without_paths and "traefik" in (ingress.class_name, ingress.class_annotation):
        # Other controllers send such a host to the defaultBackend.
        message = f"{host} is not served: its rule in the {ingress} has no path, so Traefik ignores it"
        return Problem(message, Remedy("add the path / to that rule: ", ingress.command("edit")))
    if ingress.addresses or host in ingress.custom_backends:  # only Kairos' own DNS needs the address
        return None
    return _problem_of_no_address(host, ingress, classes)


def _problem_of_no_address(host: str, ingress: Ingress, classes: Collection[str]) -> Problem:
    if ingress.kind != "Ingress":
        message = f"{host} does not resolve, because the Gateway of the {ingress} has no IP address"
        return Problem(message, CHECK_GATEWAYS)
    message = f"{host} does not resolve, because no ingress controller has given the {ingress} an IP address"
    if wanted := ingress.class_name or ingress.class_annotation:
        advice = f"check that a controller runs for its class {wanted!a} and has an address, or change the class: "
        remedy = Remedy(advice, Command("kubectl get ingressclasses,services -A"))
        return Problem(f"{message}. It has the class {wanted!a}", remedy)
    if classes:
        advice = "check that the controller runs, and that its Service has one: "
        return Problem(message, Remedy(advice, Command("kubectl get services -A")))
    return Problem(message, "install one, such as Traefik, with a Service of the type LoadBalancer")


def _without_name(state: HostState) -> HostState:
    message = f"there are too many applications, so {state.host} has no name"
    return replace(state, problem=state.problem or Problem(message, "use a wildcard host"), is_routed=not state.problem)


def _refused_states(hosts: Hosts) -> Iterator[HostState]:
    for host, ingress, reason in hosts.refused:
        problem = Problem(
            f"{host} in the {ingress} is ignored: {reason}", Remedy("rename it: ", ingress.command("edit"))
        )
        yield HostState(
            host=host,
            kind=ingress.kind,
            namespace=ingress.namespace,
            name=ingress.name,
            is_accepted=False,
            problem=problem,
        )


def _changes_for_the_ca(seen: Snapshot) -> Iterator[Change]:
    if seen.root and seen.key is None:
        yield Change(Action.CREATE_KEY, KEY_SECRET)
    for namespace, root in seen.roots.items():
        if seen.signer.fingerprint and root != seen.root:
            yield Change(Action.APPLY, Target("ConfigMap", namespace, ROOT_NAME), {"data": {"ca.crt": seen.root}})


def _other_fields(seen: Snapshot) -> dict[str, Any]:
    return {} if seen.key is None else {"key": seen.key}


def _problems_of(states: Iterable[HostState], seen: Snapshot) -> list[Problem]:
    """Return the problems for the doctor: those of the cluster, and then those of the hosts that need an action."""
    found = [(state.namespace, problem) for state in states for problem in _problems_of_host(state) if problem.remedy]
    for target, reason in seen.failures.items():
        if target == POLICY:
            message = f"hosts are not protected against other namespaces: {reason}"
            remedy = Remedy("check that Kairos supports this version of Kubernetes: ", Command("kubectl version"))
            found.append(("", Problem(message, remedy, code="hosts-not-protected")))
        elif target.kind == "ConfigMap" or target == KEY_SECRET:
            remedy = Command(f"kubectl describe namespace {target.namespace}")
            problem = Problem(
                f"cannot write the {target}: {reason}", remedy, code="https-object-not-written", subject=str(target)
            )
            found.append((target.namespace, problem))
    # Only the first few are listed, so neither one kind of problem nor one namespace may fill the list.
    found = _in_turns(found, lambda each: f"{each[0]} {each[1].code}")
    found = _in_turns(found, lambda each: each[0])
    return [*seen.problems, *(problem for _, problem in found)]


def _problems_of_host(state: HostState) -> Iterator[Problem]:
    """Yield the problems of one host with their codes, except that of the cluster's CA, which all hosts share."""
    if state.problem and state.is_accepted:
        yield state.problem._replace(code=NOT_SERVED, subject=state.host)
    elif state.problem:  # several objects may be refused the same host
        subject = f"{state.host} {state.kind} {state.namespace}/{state.name}"
        yield state.problem._replace(code="application-ignored", subject=subject)
    if state.https_problem and state.https_problem.code != NO_AUTHORITY:
        yield state.https_problem._replace(code="application-certificate", subject=state.host)


def _in_turns[T](items: Iterable[T], group_of: Callable[[T], str]) -> list[T]:
    """Put the first item of each group first, then the second of each, so that a busy one delays no other."""
    counts: Counter[str] = Counter()

    def turn(item: T) -> int:
        counts[group_of(item)] += 1
        return counts[group_of(item)]

    return sorted(items, key=turn)
