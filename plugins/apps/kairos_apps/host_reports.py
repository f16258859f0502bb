"""Combines what is known about a host, its paths and its ingress controller into one report. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from kairos_apps.backends import Service, Verdict, first_names
from kairos_apps.gateways import CHECK_GATEWAYS
from kairos_apps.probes import Reach
from kairos_apps.report import ANSWERING, MAX_CLAIMS, MAX_ITEMS, MAX_TEXT, PathReport, Report, State
from kairos_apps.states import Backend, HostState, Problem
from kairos_core.model import Command, Remedy
from kairos_sdk.text import clean

WEB_PORTS = (80, 443)

_CONTROLLERS = ("traefik", "ingress-nginx", "rke2-ingress-nginx", "nginx-ingress", "kubernetes-ingress", "kong")
"""The names that the charts of some ingress controllers give to their pods."""

_NO_SERVICE = Verdict(state=State.UNKNOWN, reason="it leads to no Service, so Kairos cannot check it")

_CHECK_CONTROLLER = Command("kubectl get pods,services -A")

_NO_CONTROLLER = Verdict(
    state=State.UNKNOWN,
    reason="its pods are ready, but no ingress controller has a Service, or has answered a probe",
    remedy=_CHECK_CONTROLLER,
)


def web_port(service: Service) -> int | None:
    """Return the port on which a Service could be that of an ingress controller."""
    return next((each.number for each in service.ports if each.number in WEB_PORTS), None)


def is_known_controller(service: Service) -> bool:
    """Return True if a Service selects the pods of a well-known ingress controller, and not their webhook."""
    is_named = service.selector.get("app.kubernetes.io/name") in _CONTROLLERS
    return is_named and any(each.number == WEB_PORTS[0] for each in service.ports)


def judge_controller(verdicts: Sequence[Verdict]) -> Verdict:
    """Return the state of a host's ingress controller, given the Services that may be it. One that answers will do."""
    if not verdicts:
        return _NO_CONTROLLER
    if any(each.state in (State.READY, State.DEGRADED) for each in verdicts):
        return Verdict(state=State.READY)
    if doubt := next((each for each in verdicts if each.state is State.UNKNOWN), None):
        reason = f"the ingress controller may not answer: {doubt.reason}"
        return Verdict(state=State.UNKNOWN, reason=reason, remedy=doubt.remedy)
    best = max(verdicts, key=lambda each: each.state.rank)
    state = State.STARTING if best.state is State.STARTING else State.DOWN
    reason = f"the ingress controller has no ready pod: {best.reason}"
    return Verdict(state=state, reason=reason, remedy=best.remedy, workloads=best.workloads)


def with_reach(controller: Verdict, reach: Reach) -> Verdict:
    """Return the state of an ingress controller after the probes. One on the host network needs no Service."""
    if controller == _NO_CONTROLLER and reach is Reach.OPEN:
        return Verdict(state=State.READY)
    if controller == _NO_CONTROLLER and reach is Reach.REFUSED:
        reason = "no ingress controller runs: none has a Service, and the nodes refuse connections to ports 80 and 443"
        remedy = Remedy("install one, such as Traefik, or find out why it is gone: ", _CHECK_CONTROLLER)
        return Verdict(state=State.DOWN, reason=reason, remedy=remedy)
    if controller.state is State.READY and reach in (Reach.SILENT, Reach.REFUSED):
        reason = "the ingress controller has a ready pod, but the master cannot connect to port 80 or 443 of its nodes"
        return Verdict(state=State.UNKNOWN, reason=reason, remedy=Command("kairos cluster test"))
    return controller


def report_of(host: HostState, verdicts: Mapping[Backend, Verdict], controller: Verdict) -> Report:
    """Return the report on a host, given the verdict on each of its backends."""
    verdict = _judge_host(host, verdicts, controller)
    https = host.https_problem or Problem("")
    worst = set(sorted(verdicts, key=lambda each: verdicts[each].state.rank)[:MAX_ITEMS])
    found = verdicts.values()
    if verdict.state is controller.state:  # no path answers without the controller
        verdicts = {path: _behind(controller, each) for path, each in verdicts.items()}
    return Report(
        host=host.host,
        state=verdict.state,
        reason=clean(verdict.reason, MAX_TEXT),
        remedy=str(verdict.remedy),
        commands=Remedy(verdict.remedy).commands,
        kind=host.kind,
        namespace=host.namespace,
        name=host.name,
        service=str(host.backends[0]) if host.backends else "",
        addresses=host.addresses[:MAX_ITEMS],
        has_certificate=host.has_certificate,
        https_problem=https.message,
        https_remedy=str(https.remedy),
        https_code=https.code,
        paths=tuple(_path(backend, each) for backend, each in verdicts.items() if backend in worst),
        workloads=first_names(name for each in found for name in each.workloads),
        nodes=first_names(name for each in found for name in each.nodes),
        images=first_names(name for each in found for name in each.images),
        claims=first_names((name for each in found for name in each.claims), MAX_CLAIMS),
    )


def with_failed_probe(report: Report, failure: str) -> Report:
    """Return the report on a host whose page keeps failing, although Kubernetes expects an answer."""
    remedy = report.remedy
    commands = report.commands
    if not remedy:
        advice = Remedy("check the application's log, and that it listens on the Service's targetPort: ", _logs(report))
        remedy = str(advice)
        commands = advice.commands
    reason = "; ".join(filter(None, (failure, report.reason)))
    return replace(report, state=State.DOWN, reason=reason, remedy=remedy, commands=commands, is_probe_failing=True)


def _logs(report: Report) -> str:
    if not report.workloads:
        return Command(f"kubectl describe {report.kind.lower()} -n {report.namespace} {report.name}")
    namespace, _, name = report.service.partition(":")[0].partition("/")
    return Command(f"kubectl logs -n {namespace} service/{name}")


def _behind(controller: Verdict, path: Verdict) -> Verdict:
    return replace(path, state=controller.state) if path.state is State.READY else path


def _path(backend: Backend, verdict: Verdict) -> PathReport:
    return PathReport(clean(backend.path, 200), str(backend), verdict.state, clean(verdict.reason, MAX_TEXT))


def _judge_host(host: HostState, verdicts: Mapping[Backend, Verdict], controller: Verdict) -> Verdict:
    problem = host.problem or Problem("")
    if not host.is_accepted:
        return Verdict(state=State.IGNORED, reason=problem.message, remedy=problem.remedy)
    paths = _judge_paths(verdicts)
    if paths.state is State.STOPPED:  # nobody expects an answer
        return paths
    if host.is_custom and not host.addresses and not host.problem:  # a tunnel may serve it, and not that controller
        return _without_address(host) if paths.state is State.READY else paths
    if controller.state is State.UNKNOWN:  # any other reason says more
        verdict = _judge_host(host, verdicts, Verdict(state=State.READY))
        return controller if verdict.state is State.READY else verdict
    entrance = controller
    if host.problem and (host.addresses or controller.state is State.READY):  # else it only lacks the controller
        # A host that is routed, but has no name, still answers a client that knows its address.
        state = State.DEGRADED if host.is_routed else State.DOWN
        entrance = _worse(Verdict(state=state, reason=problem.message, remedy=problem.remedy), controller)
    return _worse(entrance, paths)


def _without_address(host: HostState) -> Verdict:
    reason = f"its pods are ready, but no controller has given the {host.kind} an IP address"
    remedy = Command("kubectl get ingressclasses,ingresses -A") if host.kind == "Ingress" else CHECK_GATEWAYS
    return Verdict(state=State.UNKNOWN, reason=reason, remedy=remedy)


def _worse(first: Verdict, second: Verdict) -> Verdict:
    """Return the worse of two verdicts, with the reasons of both."""
    if first.state is State.READY:
        return second
    if second.state is State.READY:
        return first
    worse, other = sorted((first, second), key=lambda each: each.state.rank)
    return replace(worse, reason=f"{worse.reason}; {other.reason}")


def _judge_paths(verdicts: Mapping[Backend, Verdict]) -> Verdict:
    if not verdicts:
        return _NO_SERVICE
    # A path that is scaled to zero is worse than one that may answer.
    backend, worst = min(verdicts.items(), key=lambda each: (each[1].state in ANSWERING, each[1].state.rank))
    if all(each == worst for each in verdicts.values()) or worst.state is State.READY:
        return worst
    state = worst.state
    if state in (State.DOWN, State.STOPPED) and any(each.state in ANSWERING for each in verdicts.values()):
        state = State.DEGRADED
    return replace(worst, state=state, reason=f"the path {backend.path} is {worst.state}: {worst.reason}")
