"""Chooses the pairs of nodes, and turns the results of their probes into failures with a place and a fix. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from kairos_cluster_test.report import Check, Failure, Report

CHECK_CONTROLLER = "Check that the ingress controller runs, and serves port 80: kubectl get pods,services -A"

_NETWORK_FIRST = "Fix the network between the nodes first"
_CHECK_DNS = "Check that CoreDNS runs: kubectl -n kube-system get deployments,pods -l k8s-app=kube-dns -o wide"


class Probe(NamedTuple):
    """A request from the pod on `node`. `target` is another node, or an address of the Ingress."""

    check: Check
    node: str
    target: str = ""


Results = Mapping[Probe, bool]


def partners_of(nodes: Sequence[str]) -> dict[str, list[str]]:
    """Return up to six others for each node: its neighbors in a ring, and the opposite ones. Each pair is mutual."""
    steps = [sign * distance for distance in (1, 2, len(nodes) // 2) for sign in (1, -1)]
    return {
        node: sorted({nodes[(index + step) % len(nodes)] for step in steps} - {node})
        for index, node in enumerate(nodes)
    }


def diagnose(results: Results, report: Report) -> None:
    """Add the results to a report."""
    # A blocked path says nothing about its MTU.
    results = {
        probe: has_passed
        for probe, has_passed in results.items()
        if probe.check is not Check.MTU or results[probe._replace(check=Check.NETWORK)]
    }
    for probe, has_passed in results.items():
        if has_passed:
            report.succeed(probe.check, probe.node)
    for failure in _of_paths(results):
        report.fail(*failure)
    cut_off = {probe.node for probe in _select(results, Check.NETWORK, passed=False)}
    for check, nodes, message, remedy in (*_of_services(results), *_of_ingress(results)):
        report.fail(check, nodes, message, _NETWORK_FIRST if cut_off.issuperset(nodes) else remedy)


def _select(results: Results, check: Check, *, passed: bool) -> list[Probe]:
    return sorted(probe for probe, result in results.items() if probe.check is check and result is passed)


def _of_paths(results: Results) -> Iterator[Failure]:
    for nodes, path in _locate(results, Check.NETWORK):
        remedy = f"Look for a firewall that blocks the VPN or forwarded packets: {_doctor(nodes)}"
        yield Failure(Check.NETWORK, nodes, f"pods get no answer {path}", remedy)
    for nodes, path in _locate(results, Check.MTU):
        remedy = "Correct the MTU of the links and routers on that path, or lower p2p.vpn.mtu (at least 1280)"
        yield Failure(Check.MTU, nodes, f"small packets arrive, but large ones are lost {path}", remedy)


def _locate(results: Results, check: Check) -> Iterator[tuple[list[str], str]]:
    """Yield the nodes that fail with all of their several partners, and then each other failing pair."""
    broken = {frozenset((each.node, each.target)) for each in _select(results, check, passed=False)}
    working = {frozenset((each.node, each.target)) for each in _select(results, check, passed=True)} - broken
    suspects = frozenset().union(*broken).difference(*working)
    isolated = sorted(node for node in suspects if sum(node in pair for pair in broken) > 1)
    if isolated:
        yield isolated, "on the paths to all other tested nodes"
    for first, second in sorted(sorted(pair) for pair in broken if pair.isdisjoint(isolated)):
        yield [first, second], f"between {first} and {second}"


def _of_services(results: Results) -> Iterator[Failure]:
    without_service = [probe.node for probe in _select(results, Check.SERVICE, passed=False)]
    if without_service:
        remedy = f"Check kube-proxy, and the kernel module br_netfilter: {_doctor(without_service)}"
        yield Failure(Check.SERVICE, without_service, "pods get no answer from a Service's address", remedy)
    if nodes := [probe.node for probe in _select(results, Check.DNS, passed=False)]:
        if set(nodes) <= set(without_service):
            remedy = "Fix the Services first"
        elif _select(results, Check.DNS, passed=True):
            remedy = f"DNS works on other nodes, so look for a firewall that blocks UDP port 53: {_doctor(nodes)}"
        else:
            remedy = _CHECK_DNS
        yield Failure(Check.DNS, nodes, "pods cannot resolve the name of a Service", remedy)


def _of_ingress(results: Results) -> Iterator[Failure]:
    dead = defaultdict(list)
    for probe in _select(results, Check.INGRESS, passed=False):
        dead[probe.node].append(probe.target)
    if dead and not _select(results, Check.INGRESS, passed=True):
        yield Failure(Check.INGRESS, list(dead), "the Ingress answers on no address", CHECK_CONTROLLER)
        return
    for node, addresses in dead.items():
        message = f"the Ingress does not answer on port 80 of {', '.join(addresses)}, but does on other addresses"
        remedy = f"A stale host-port rule may hold the port. A reboot deletes it: kairos restart --reboot {node}"
        yield Failure(Check.INGRESS, [node], message, remedy)


def _doctor(nodes: Sequence[str]) -> str:
    return f"kairos doctor {nodes[0]}" if len(nodes) == 1 else "kairos doctor --all"
