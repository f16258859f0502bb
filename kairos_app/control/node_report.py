"""Collects the status, the health findings and the metrics of the running node, from its parts and plugins."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kairos_app.control.elastic_ip import examine_elastic_ip
from kairos_app.control.interface import MachineStatus, NodeStatus
from kairos_app.control.machine_table import MachineTable
from kairos_app.control.operator_keys import compare_keys, examine_unsigned_change
from kairos_app.control.other_clusters import examine_other_clusters
from kairos_app.control.peer_paths import find_paths
from kairos_app.control.port_forwarding import find_forward
from kairos_app.doctor.network_conflicts import examine_host_networks
from kairos_app.health.cluster_checks import CLOCK_SKEW, ClusterFacts, configuration_advice, examine
from kairos_app.health.damaged_files import GUESSABLE_IDENTITY, examine_damaged_files, examine_damaged_ledger
from kairos_app.health.duplicate_nodes import examine_addresses, examine_copies, examine_namesakes
from kairos_app.health.etcd_latency import examine_distance, examine_etcd_size
from kairos_app.health.ip_versions import examine_absent_nodes, examine_seeds
from kairos_app.health.ledger_usage import ENTRY_NOT_PUBLISHED, examine_refused, quota_warning
from kairos_app.health.listed_members import examine_listed
from kairos_app.health.old_machines import examine_old_machines
from kairos_app.health.peer_paths import examine_paths
from kairos_app.health.port_forwarding import PortForward, examine_forward
from kairos_app.health.shared_findings import (
    PENDING_APPROVAL,
    TOPIC,
    findings_of_masters,
    problems_of_others,
    without_known,
)
from kairos_app.health.summary import NETWORK, WATCH, as_warning, judge, judge_from_bridge, left_out
from kairos_app.health.unnamed_sites import examine_sites
from kairos_app.health.vpn_address import examine_vpn_address
from kairos_app.load_balancer.failover import Failover
from kairos_core.agent.agent import Node
from kairos_core.cluster import datastore
from kairos_core.cluster.addresses.address_pool import UNKNOWN_SUBNET
from kairos_core.cluster.election.rounds import guarantee, largest_needed_to_start
from kairos_core.cluster.machine_names import safe_name
from kairos_core.gossip.wire import Life
from kairos_core.health.connectivity import examine_reach
from kairos_core.health.master_reports import examine_cordons
from kairos_core.health.situation import Situation
from kairos_core.host.damaged_files import damaged_files
from kairos_core.host.lan_addresses import is_linked, lan_addresses, routed_versions
from kairos_core.interfaces import Network
from kairos_core.interfaces.job import Activity, Job, Metric
from kairos_core.interfaces.supervision import JOB_FAILED, ask_each, examine_each
from kairos_core.model import Cause, Finding, FindingKind, PeerId, Role, Severity
from kairos_core.net.prefixes import ConnectedNetwork
from kairos_core.registry.builtin_names import is_own
from kairos_core.registry.providers import Kind
from kairos_core.runtime.connectivity import read_reaches
from kairos_core.runtime.master_reports import read_master_reports
from kairos_sdk.findings import DISK_READ_ONLY, OTHER_MACHINES, THIS_MACHINE
from kairos_sdk.overlay.entries import VPN_TOPIC
from kairos_sdk.overlay.lan import Lan

if TYPE_CHECKING:
    from kairos_sdk.blobs.disk_space import DiskCheck, DiskSpace

logger = logging.getLogger(__name__)


_NAT = "NAT"
"""The name of the discovery check whose message appears in the status."""

_NETWORK_FAILED = FindingKind("network-failed", is_per_machine=True)
_STATE_NOT_SAVED = FindingKind("state-not-saved", cause=Cause.NONE, is_per_machine=True)
_LEDGER_NOT_SAVED = FindingKind("ledger-not-saved", cause=Cause.NONE, is_per_machine=True)
_ORDERS_NOT_SAVED = FindingKind("orders-not-saved", cause=Cause.NONE, is_per_machine=True)
_NOT_SAVED = (_STATE_NOT_SAVED, _LEDGER_NOT_SAVED, _ORDERS_NOT_SAVED)
_API_BALANCER_FAILED = FindingKind("api-balancer-failed", is_per_machine=True)
_DISCOVERY_FAILED = FindingKind("discovery-failed", is_per_machine=True)

_IN_MACHINE_HEALTH = (DISK_READ_ONLY, CLOCK_SKEW.code)
"""The problems that the job `machine-health` tells the other machines."""

_UNKNOWN_TO_BRIDGES = ("vpn-pool-full", PENDING_APPROVAL)
"""The status' warnings about the cluster that do not follow from the ledger alone."""


class NodeReport:
    """Reports on one running node. A plugin that fails to answer does not hide the rest."""

    def __init__(self, node: Node, failover: Failover) -> None:
        self._node = node
        self._failover = failover
        self._began = time.monotonic()
        self._driver = node.driver
        self._reconciler = node.reconciler
        self._disk_check: DiskCheck | None = None

    def status(self) -> NodeStatus:
        view = self._reconciler.look()
        actions = self._reconciler.actions
        decision = actions.decision
        facts = self.cluster_facts()
        states = {name: self.state(name) for name in self.networks}
        of_machines = self._of_machines()
        of_jobs = self._of_jobs(facts.situation, of_machines)
        findings = tuple(map(self._named, self._warnings(facts.situation, of_machines, of_jobs)))
        summary = self._summary(facts, self._findings(facts, of_machines, of_jobs))
        table = self._table(facts.situation, states.values())
        restarts = self._reconciler.engine and self._reconciler.engine.restarts
        return NodeStatus(
            me=table.row(view.me),
            network_id=self._reconciler.spec.rules.network_id,
            phase=str(actions.phase),
            cluster_id=decision.cluster_id if decision else None,
            guarantee=guarantee(view, self._reconciler.spec.rules, is_decided=decision is not None),
            machines=table.rows(),
            entries=len(self._driver.ledger),
            drops=dict(sorted(self._driver.gossip.drops.items())),
            plugins=tuple(self._plugin_rows()),
            warnings=tuple(map(as_warning, findings)),
            findings=findings,
            milestones=dict(self._reconciler.milestones),
            generation=view.generation,
            digest=self._driver.ledger.digest.hex(),
            networks={name: figures(state) for name, state in states.items()},
            verdict=self._pending_approval or self._named(summary),
            network_hash=self._driver.ledger.network.hex(),
            quorum=self._reconciler.spec.rules.quorum,
            needed=largest_needed_to_start(view, self._reconciler.spec.rules),
            expected=self._reconciler.spec.rules.expected or 0,
            nat=next((each.message for each in examine_each(self._node.parts.discoveries) if each.check == _NAT), ""),
            facts={label: text for each in self._ask_jobs(lambda job: job.facts()) for label, text in each.items()},
            activities=self._activities(facts.situation),
            searching=self._reconciler.search_reason,
            has_external_datastore=facts.situation.has_external_datastore,
            is_engine_settled=bool(restarts and restarts.is_settled),
            was_never_ready=facts.situation.was_never_ready,
        )

    def machines(self) -> Sequence[MachineStatus]:
        return self._table(self.cluster_facts().situation, map(self.state, self.networks)).rows()

    def _table(self, situation: Situation, states: Iterable[Mapping[str, Any]]) -> MachineTable:
        details = list(self._ask_jobs(lambda job: job.machine_details()))
        return MachineTable(self._node, situation, find_paths(self._node, states), details)

    def _summary(self, facts: ClusterFacts, findings: Sequence[Finding]) -> Finding:
        summary = self._judge(facts, findings)
        if summary.code == "no-machines" and (elsewhere := examine_other_clusters(self._node)):
            return replace(elsewhere, verdict=summary.verdict)
        return summary

    def _judge(self, facts: ClusterFacts, findings: Sequence[Finding]) -> Finding:
        node = self._node
        # A bridge with only a token, and no sign of a machine, is how users watch a new network form.
        if node.kind == "operator" and (node.config.paths or facts.situation.nodes or node.listed.describe()):
            return judge_from_bridge(facts.situation, findings)
        if not facts.situation.nodes and (self._reconciler.search_reason or node.listed.describe()):
            message = "this machine has not reached any node yet"
            return Finding(NETWORK, Severity.NOTE, message, WATCH, code="no-machines")
        return judge(facts.situation, findings)

    def _activities(self, situation: Situation) -> tuple[Activity, ...]:
        view = situation.view
        is_leaving = view.leave_requests or any(report.phase == "leaving" for report in view.reports.values())
        found = [_bounded(_membership_activities(situation))] if is_leaving else []
        found += self._ask_jobs(lambda job: _bounded(job.activities()))
        insert = self._driver.replica.names.insert
        return tuple(replace(each, message=insert(each.message)) for activities in found for each in activities)

    @property
    def networks(self) -> Mapping[str, Network]:
        made = [network for network, _ in self._node.parts.networks]
        return dict(zip(self._node.parts.chosen.get("network", ()), made, strict=True))

    def state(self, name: str) -> Mapping[str, Any]:
        try:
            return self.networks[name].state()
        except Exception as error:  # a bug in a plugin must not hide the rest of the status
            logger.exception("the network %s failed to report its state", name)
            return {"failed": 1, "error": f"the network {name} failed with {error!r}; see the agent's log"}

    def _named(self, finding: Finding) -> Finding:
        insert = self._driver.replica.names.insert
        return replace(
            finding,
            message=insert(finding.message),
            remedy=insert(finding.remedy),
            subject=insert(finding.subject),
            commands=tuple(map(insert, finding.commands)),
        )

    def metrics(self) -> Sequence[Metric]:
        return [metric for each in self._ask_jobs(lambda job: job.metrics()) for metric in each]

    def _ask_jobs[T](self, ask: Callable[[Job], T]) -> Iterator[T]:
        return ask_each(self._node.parts.jobs, ask)

    def _plugin_rows(self) -> list[dict[str, str]]:
        chosen = self._node.parts.chosen
        failures = self._node.parts.failures
        return [
            {
                "kind": record.kind,
                "name": record.name,
                "distribution": record.distribution,
                "version": record.version,
                "state": "failed" if (record.kind, record.name) in failures else record.state,
                "reason": failures.get((record.kind, record.name), record.reason),
                "chosen": "yes" if record.state == "loaded" and record.name in chosen.get(record.kind, ()) else "",
            }
            for record in self._node.plugins.records
        ]

    def _warnings(
        self, situation: Situation, of_machines: Sequence[Finding], of_jobs: Sequence[Finding]
    ) -> list[Finding]:
        """Return the findings that the status shows below its summary."""
        found = [configuration_advice(each, self._node.config.mistakes) for each in self._node.parts.warnings]
        if clock := self._driver.clock.warning:
            found.append(Finding("clock", Severity.WRONG, clock, kind=CLOCK_SKEW))
        faults = [each for each in of_jobs if each.check in (THIS_MACHINE, OTHER_MACHINES)]
        faults += (each for each in of_jobs if each.code in _UNKNOWN_TO_BRIDGES)
        others = [each for each in of_jobs if each not in faults]
        return [*found, *faults, *of_machines, *left_out(situation, others), *self._errors()]

    def _of_jobs(self, situation: Situation, of_machines: Sequence[Finding]) -> list[Finding]:
        """Return the findings of the jobs. A bridge adds those that it has from the masters."""
        own = list(examine_each(self._node.parts.jobs, self._node.jobs.errors))
        if self._node.kind == "node":
            return own
        shared = findings_of_masters(situation, self._node.job_host.cluster_entries(TOPIC))
        return [*own, *without_known(shared, (*own, *of_machines))]

    def _of_machines(self) -> Sequence[Finding]:
        """Check for cloned or unreached machines, distant masters, network conflicts, and a full disk or ledger."""
        view = self._reconciler.look()
        node = self._node
        quota = self._quota_warning()
        around = tuple(self._of_local_networks()) if node.kind == "node" else ()
        members = self._driver.gossip.membership.members.values()
        decision = self._reconciler.actions.decision
        round_trips = {member.peer: member.round_trip for member in members if member.round_trip is not None}
        among = (*examine_copies(view), *examine_addresses(view))
        situation = Situation(view, decision)
        reported = read_master_reports(self._driver, situation)
        if not datastore.is_external(view, decision, self._reconciler.spec):
            among += (*examine_distance(view, decision, round_trips), *examine_etcd_size(situation))
        among += tuple(examine_namesakes(replace(situation, deleted=reported.deleted)))
        among += tuple(examine_cordons(reported))
        among += tuple(examine_old_machines(situation))
        among += tuple(self._of_ip_versions(situation))
        if node.listed.describe() and (unreached := examine_listed(node.listed, time.monotonic(), self._forward())):
            among += (unreached,)
        if node.kind == "node" and node.job_host.vpn_subnet is None and node.job_host.me.is_in_vpn:
            among += (UNKNOWN_SUBNET,)
        among += tuple(compare_keys(node).examine())
        if unsigned := examine_unsigned_change(node):
            among += (unsigned,)
        rotation = node.enrollment.examine() if node.enrollment else ()
        disks = self._of_disks(situation, self.measure_disks()) if node.kind == "node" else ()
        reports = problems_of_others(situation, node.job_host.cluster_entries(TOPIC))
        limits = (*([quota] if quota else ()), *node.leases.examine())
        return (*rotation, *among, *around, *disks, *self._of_damage(), *reports, *limits)

    def _of_local_networks(self) -> Iterator[Finding]:
        node = self._node
        is_worker = self._reconciler.actions.role is Role.WORKER
        yield from examine_host_networks(node.config, node.plugins, may_be_master=not is_worker)
        yield from examine_elastic_ip(node)

    def _of_ip_versions(self, situation: Situation) -> Iterator[Finding]:
        """Name a missing IP version as the reason why machines do not answer."""
        others = situation.nodes - {situation.view.me}
        p2p = self._node.config.p2p
        seeds = p2p.peers if p2p and not others else ()
        if not seeds and others <= situation.view.alive:
            return
        own = lan_addresses()  # `read_lan` needs Linux
        networks = tuple(ConnectedNetwork(each.interface, each.network) for each in own if each.network)
        lan = Lan(tuple(each.host for each in own), networks=networks, versions=routed_versions())
        yield from examine_seeds(lan, seeds, is_bridge=self._node.kind == "operator")
        yield from examine_absent_nodes(situation, lan, self._node.job_host.published(VPN_TOPIC))

    def _of_damage(self) -> Iterator[Finding]:
        if self._driver.gossip.identity.is_guessable:
            yield GUESSABLE_IDENTITY
        yield from examine_damaged_files(damaged_files(self._node.state_directory), time.time())
        yield from examine_damaged_ledger(self._driver.store_damage, time.monotonic() - self._began)

    def _forward(self) -> PortForward | None:
        return find_forward(self._node, map(self.state, self.networks))

    def measure_disks(self) -> Sequence[DiskSpace]:
        """Measure the disks of the agent and of Kubernetes. It blocks for as long as one of them does not answer."""
        from kairos_sdk.blobs.disk_space import measure_disks, node_directories  # noqa: PLC0415 - only for Linux

        return measure_disks(node_directories(self._node.state_directory, self._node.parts.engine))

    def _of_disks(self, situation: Situation, disks: Sequence[DiskSpace]) -> Sequence[Finding]:
        from kairos_sdk.blobs.disk_space import DiskCheck  # noqa: PLC0415 - only for Linux

        if self._disk_check is None:
            self._disk_check = DiskCheck(self._node.parts.engine)
        return self._disk_check.examine(situation.name_of(situation.view.me), disks)

    def basic_problems(self, disks: Sequence[DiskSpace]) -> list[Finding]:
        """Return the problems of this machine that cost little to find: full disks, and failures of the agent."""
        situation = Situation(self._reconciler.look(), None)
        return list(map(self._named, (*self._of_disks(situation, disks), *self._errors())))

    def further_problems(self) -> list[Finding]:
        """Return the rest of this machine's own problems, except those that the job `machine-health` publishes."""
        node = self._node
        of_plugins = (*examine_each(node.parts.discoveries), *examine_each(node.parts.jobs))
        of_agent = (*examine(replace(self.cluster_facts(), warnings=())), *self._of_damage())
        own = [each for each in (*of_agent, *of_plugins) if _is_of_one_machine(each)]
        role = self._reconciler.actions.role
        own += examine_host_networks(node.config, node.plugins, may_be_master=role is not None and role.is_master)
        own += examine_each(self.networks if self._is_attached else {})
        wrong = (each for each in own if each.verdict is Severity.WRONG)
        return [self._named(each) for each in wrong if each.code not in _IN_MACHINE_HEALTH]

    def for_bridges(self) -> list[Finding]:
        """Return, on a master, the findings about the cluster that a bridge may be unable to work out."""
        node = self._node
        view = self._reconciler.look()
        if view.me not in Situation(view, self._reconciler.actions.decision).masters:
            return []
        of_agent = (*node.leases.examine(), *(node.enrollment.examine() if node.enrollment else ()))
        found = [each for each in of_agent if each.code in _UNKNOWN_TO_BRIDGES]
        found += examine_each({name: job for name, job in node.parts.jobs.items() if self._may_lack_on_bridge(name)})
        return [self._named(each) for each in found if each.verdict is not Severity.OK and not _is_of_one_machine(each)]

    @property
    def orders_version(self) -> int:
        """A number that changes with each new signed order."""
        return self._node.trust.book.version

    def _may_lack_on_bridge(self, job: str) -> bool:
        """Return True if a bridge without root leaves a job out, or if the laptop may not have its plugin."""
        offer = self._node.plugins.get(Kind.JOB, job)
        return offer.needs_root or not is_own(offer.distribution)

    def _quota_warning(self) -> Finding | None:
        nodes = self._reconciler.look().nodes
        return quota_warning(
            self._driver.ledger, self._driver.me, lambda peer: nodes[peer].name if peer in nodes else peer.short
        )

    def _errors(self) -> list[Finding]:
        """Return the failures of the agent's own parts. Each message includes its fix."""
        node = self._node
        refusal = self._reconciler.refusal
        found = [
            _error(self._reconciler.attachments.error, kind=_NETWORK_FAILED),
            _error(self._reconciler.save_error, kind=_STATE_NOT_SAVED),
            _error(refusal, kind=ENTRY_NOT_PUBLISHED),
            *examine_refused(each for each in self._driver.replica.refused if each.reason != refusal),
            _error(self._driver.store_error, kind=_LEDGER_NOT_SAVED),
            _error(node.trust.save_error, kind=_ORDERS_NOT_SAVED),
            _error(self._failover.error, kind=_API_BALANCER_FAILED),
            *(_error(error, kind=JOB_FAILED, subject=name) for name, error in node.jobs.errors.items()),
            *(_error(error, kind=_DISCOVERY_FAILED, subject=name) for name, error in node.discovery_errors.items()),
        ]
        errors = [each for each in found if each.message]
        if any(each.kind in _NOT_SAVED for each in errors) and self._has_read_only_disk():
            return [each for each in errors if each.kind not in _NOT_SAVED]
        return errors

    def _has_read_only_disk(self) -> bool:
        of_jobs = examine_each(self._node.parts.jobs)
        return any(each.check == THIS_MACHINE and each.code == DISK_READ_ONLY for each in of_jobs)

    def doctor(self) -> tuple[Finding, ...]:
        if waiting := self._pending_approval:
            return (waiting, *examine_each(self._node.parts.discoveries))
        facts = self.cluster_facts()
        of_machines = self._of_machines()
        findings = self._findings(facts, of_machines, self._of_jobs(facts.situation, of_machines))
        verdict = self._summary(facts, findings)
        # A network that is not attached runs its slower preflight checks instead.
        rest = () if self._is_attached else examine_each(self.networks)
        paths = find_paths(self._node, map(self.state, self.networks))
        named = ((facts.view.nodes[peer].name, path) for peer, path in paths.items())
        ways = (*examine_each(self._node.parts.discoveries), *examine_forward(self._forward()), *examine_paths(named))
        sites = examine_sites(self._node.job_host.me, self._node.job_host.cluster_members(), paths)
        return tuple(map(self._named, (verdict, *findings, *rest, *ways, *sites, *self._failover.examine())))

    def _findings(
        self, facts: ClusterFacts, of_machines: Sequence[Finding], of_jobs: Sequence[Finding]
    ) -> tuple[Finding, ...]:
        """Return the results of the network health checks. They are fast enough to run for every status request."""
        networks = self.networks if self._is_attached else {}
        restarts = self._reconciler.engine and self._reconciler.engine.restarts
        # Other machines report rejected arguments under this machine's name.
        name = facts.name_of(facts.view.me)
        rejected = [replace(each, subject=name) for each in restarts.examine()] if restarts else []
        missed = examine_vpn_address(self._reconciler.attachments.missed_address, name)
        found = (*examine(facts), *of_machines, *rejected, *missed, *of_jobs)
        of_others = examine_reach(facts.situation, read_reaches(self._driver, facts.view))
        return (*found, *examine_each(networks), *of_others)

    @property
    def _is_attached(self) -> bool:
        return self._reconciler.attachments.used is not None

    def cluster_facts(self) -> ClusterFacts:
        reconciler = self._reconciler
        members = self._driver.gossip.membership.members
        view = reconciler.look()
        unheard = (peer for peer in view.nodes if peer not in members or members[peer].life is Life.UNKNOWN)
        situation = Situation(view, reconciler.actions.decision)
        reported = read_master_reports(self._driver, situation)
        return ClusterFacts(
            view=view,
            spec=reconciler.spec,
            actions=reconciler.actions,
            clock=self._driver.clock.warning,
            agreeing_clocks=self._driver.clock.count_agreeing(view.alive),
            plugins=tuple(self._plugin_rows()),
            warnings=self._errors(),
            advice=self._node.parts.warnings,
            mistakes=self._node.config.mistakes,
            arriving=frozenset(unheard) - {view.me},
            is_linked=is_linked(),
            deleted=reported.deleted,
            expired=self._expired(situation),
        )

    def _expired(self, it: Situation) -> dict[PeerId, str]:
        """Return the names of the machines that have been offline for more than a day, and that nobody has removed."""
        view = it.view
        # Nobody may have a description of a lost master. A laptop that reaches no node at all cannot judge it.
        names = dict.fromkeys(it.masters, "") if it.lacks_master and it.nodes & view.alive else {}
        names.update({peer: machine.name for peer, machine in (*view.away.items(), *view.lost_masters.items())})
        accounted_for = (view.nodes, view.alive, view.removed, view.revoked, view.leave_requests)
        peers = [peer for peer in names if not any(peer in each for each in accounted_for)]
        if peers and self._node.enrollment:  # a machine's own name may differ from that of its Node
            members = self._node.enrollment.describe()["members"]
            names |= {PeerId.parse(each["peer"]): each["name"] for each in members if each["name"]}
        return {peer: safe_name(names[peer], peer) for peer in peers}

    @property
    def _pending_approval(self) -> Finding | None:
        """Return the finding that explains why this machine still awaits approval. It replaces the health summary."""
        return self._node.enrollment.waiting if self._node.enrollment else None


def _is_of_one_machine(finding: Finding) -> bool:
    return finding.kind is not None and finding.kind.is_per_machine


def _error(message: str | None, *, kind: FindingKind, subject: str = "") -> Finding:
    return Finding("warnings", Severity.WRONG, message or "", kind=kind, subject=subject)


def _membership_activities(situation: Situation) -> list[Activity]:
    from kairos_app.control.activities import membership_activities  # noqa: PLC0415 - an idle agent never needs it

    return list(membership_activities(situation))


def _bounded(activities: Sequence[Activity]) -> list[Activity]:
    if not activities:
        return []
    from kairos_app.control.activities import bounded  # noqa: PLC0415 - an idle agent never needs it

    return bounded(activities)


def figures(state: Mapping[str, Any]) -> dict[str, float]:
    """Return the numeric values from a network plugin's state, for the status and for metrics."""
    numbers = {name: value for name, value in state.items() if isinstance(value, int | float)}
    return {name: value for name, value in numbers.items() if not isinstance(value, bool)}
