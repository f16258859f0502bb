"""Knows the cluster's definition on this node, and publishes the next one if this node is the leading master.

The ledger topic `fleet-definition` has an entry for each master, and for each other machine that differs:

    a master:     "definition", and what it runs: "engine", "kubernetes", "shared", "own", "uid", "for_workers"
    any machine:  "settings" and "settings_problem"; "kubernetes" while its version keeps it from starting

The ledger signs each entry, and only those of the current masters can change the definition.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from kairos_core import ClusterInfo, EngineState, Finding, JobHost, PeerId, Role, Stream
from kairos_core.host.damaged_files import read_json
from kairos_fleet.definition import rules
from kairos_fleet.definition.copies import ExpectedCopy
from kairos_fleet.definition.differences import Difference, Report, differences, findings, kept_versions
from kairos_fleet.definition.kubernetes_target import Target
from kairos_fleet.definition.master_settings import Table, decode, encode, public
from kairos_fleet.definition.observer import Observer
from kairos_fleet.definition.record import INVALID, KUBERNETES, MAX_SHARED, Definition, read_shared
from kairos_fleet.files import write_file
from kairos_fleet.inventory.publisher import Inventory
from kairos_fleet.messages import Message, ask
from kairos_fleet.rollout.driver import Rollouts
from kairos_fleet.rollout.state import MAX_REASON
from kairos_fleet.rollout.view import View
from kairos_sdk.errors import OperationError
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.peers.entries import publish_entry
from kairos_sdk.text import clean

logger = logging.getLogger(__name__)

TOPIC = "fleet-definition"
"""The topic of the definition, and of what a machine runs. Each master writes it, and each node that differs."""

RELEASE_TOPIC = "fleet-release"
"""The files of Kubernetes that each machine keeps, if any. See `kairos_fleet.definition.kept_release`."""

TRIES = 20
"""How often a new master asks the others for their settings. They may not know yet that it is a master."""

PAUSE = 0.5
"""Seconds between two tries."""


class Definitions:
    """The cluster's definition, as far as this node knows it. `observer` knows what this machine really runs."""

    def __init__(self, host: JobHost, directory: Path, rollouts: Rollouts, inventory: Inventory) -> None:
        self._host = host
        self._rollouts = rollouts
        self._inventory = inventory
        self._file = directory / "definition.json"
        self._saved = self._newest = self._load()
        self._read_from: object = None
        self.observer = Observer(host, directory, rollouts, self.current)
        self.next_copies: Callable[[Definition], tuple[ExpectedCopy, ...] | None] = lambda each: each.copies
        """Returns the copies that the next definition expects. Only the leading master calls it."""

    @property
    def host(self) -> JobHost:
        return self._host

    async def run(self) -> None:
        """Follow the definition until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.observer.run(self.publish))
            async for _ in self._host.changes():
                self.publish()
                if self._newest is not self._saved:
                    await finish_in_thread(self._save, self._newest)

    def current(self) -> Definition:
        """Return the definition in force. If no master keeps one yet, derive it from the orders."""
        cluster = self._host.cluster
        orders = self._rollouts.orders()
        if cluster is None:
            return Definition()
        return rules.authorized(rules.with_restore(self._latest(cluster), orders, cluster.origin), orders)

    def expected_copies(self) -> tuple[ExpectedCopy, ...] | None:
        """Return the `copies` of the definition."""
        definition = self._recorded()
        return definition.copies if definition else None

    def kept_releases(self) -> list[Target]:
        """Return what the masters keep of Kubernetes. It is empty in a cluster whose machines download that.

        A file of another machine counts only if `kairos deploy` has signed its hash, for a CPU that masters may lack.
        """
        cluster = self._host.cluster
        entries = self._host.cluster_entries(RELEASE_TOPIC)
        if cluster is None or not entries:
            return []
        approved = self._host.signed_values(f"{RELEASE_TOPIC}/{self._host.me.cluster}/")
        peers = entries.keys() if approved else entries.keys() & cluster.masters
        releases = []
        for peer in sorted(peers, key=lambda peer: (peer not in cluster.masters, peer)):
            with suppress(*INVALID):
                release = Target.from_json(entries[peer])
                if peer not in cluster.masters:
                    release = rules.only_approved(release, approved)
                if release.files and release not in releases:
                    releases.append(release)
        return releases

    def with_kept_files(self) -> Definition:
        """Like `current`, but the release also has the files that the masters keep, and no order names."""
        return rules.with_kept_files(self.current(), self.kept_releases())

    def in_force(self, view: View) -> View:
        """Return a view of the rollouts with only the orders that are in force."""
        cluster = self._host.cluster
        if cluster is None or not view.orders:
            return view
        return rules.in_force(self._latest(cluster), view)

    def differences(self) -> list[Difference]:
        """Return where the online machines differ from the definition."""
        view = self._rollouts.view()
        running = {each.peer for each in self._host.cluster_members() if each.role not in (None, Role.NONE)}
        return differences(self.current(), view, self._reports(view.alive & running))

    def examine(self) -> Sequence[Finding]:
        """Return a finding for each difference, and for each version that another tool has installed."""
        found = self.differences()
        kept = self._kept_versions()
        return [*findings(found, self._rollouts.view()), *kept] if found else kept

    def facts(self) -> Mapping[str, str]:
        """Return the `kairos status` line for the versions that another tool has installed."""
        kept = self._kept_versions()
        return {"kubernetes": "; ".join(each.message for each in kept)} if kept else {}

    def _kept_versions(self) -> list[Finding]:
        return kept_versions(self._inventory.machines().values(), self._rollouts.orders().get(KUBERNETES))

    async def ask_masters(self) -> Table | None:
        """Fetch the shared settings from the other masters. Return None if none keeps any. Raises OperationError."""
        host = self._host
        for _ in range(TRIES):
            others = sorted((host.cluster.masters if host.cluster else frozenset()) - {host.me.peer})
            answers = await asyncio.gather(
                *(ask(host, peer, {"request": "master-settings"}) for peer in others if host.is_alive(peer)),
                return_exceptions=True,
            )
            tables = [decode(each.get("settings")) for each in answers if not isinstance(each, BaseException)]
            shared = self.current().shared
            known = [each for each in tables if each is not None]
            known = list(filter(self.observer.master_settings.database_in, known)) or known  # saved ones may omit it
            if known:
                return next((each for each in known if public(each) == shared), known[0])
            if not others or not (tables or shared):
                return None
            await asyncio.sleep(PAUSE)
        if not shared:
            return None
        raise OperationError("no other master has sent the settings that all masters share. See: kairos status")

    async def serve_master_settings(self, stream: Stream, request: Message) -> Message:
        """Give another master the shared settings, with their secrets. The answer is empty for any other machine."""
        host = self._host
        observer = self.observer
        if host.cluster is None or not {stream.peer, host.me.peer} <= host.cluster.masters:
            return {}
        is_known = observer.is_current or (host.cluster.has_data and host.engine_state is EngineState.READY)
        # The others may start before the first master is ready, and have what it has added in none of their files.
        if not (is_known or observer.master_settings.is_creating):
            return {}
        return {"settings": encode(await asyncio.to_thread(observer.master_settings.effective))}

    async def serve_settings_target(self, stream: Stream, request: Message) -> Message:
        """Tell a master that is about to start which applied settings are in force."""
        return {"target": self.current().settings}

    def _recorded(self) -> Definition | None:
        """Return the newest definition that a master of this cluster has published, or None."""
        cluster = self._host.cluster
        entries = self._host.cluster_entries(TOPIC)
        if cluster is None:
            return None
        values = [entries[peer].get("definition") for peer in sorted(cluster.masters & entries.keys())]
        if (cluster, values) != self._read_from:
            self._read_from = cluster, values
            known = [each for each in (self._newest, *map(Definition.from_json, values)) if each]
            valid = (each for each in known if each.cluster == cluster.id and each.generation <= cluster.generation)
            self._newest = max(valid, key=lambda each: each.rank, default=self._newest)
        return self._newest if self._newest and self._newest.cluster == cluster.id else None

    def _latest(self, cluster: ClusterInfo) -> Definition:
        """Return the recorded definition. Derive one if there is none."""
        return self._recorded() or self._next(None, cluster)

    def _next(self, definition: Definition | None, cluster: ClusterInfo) -> Definition:
        """Return the definition with the results of the rollouts, and with what the masters run."""
        view = self._rollouts.full_view()
        definition = rules.with_outcomes(definition or rules.first_definition(view, cluster.id), view)
        reports = self._reports(cluster.masters)
        me = self._host.me.peer
        if me in cluster.masters and self.observer.is_current:
            definition = rules.with_restore(definition, view.orders, cluster.origin)
            if definition.origin != cluster.origin or not definition.uid:
                definition = replace(definition, origin=cluster.origin, uid=self.observer.entry()["uid"])
        elif me in cluster.masters:
            return definition
        masters = [reports[peer] for peer in sorted(cluster.masters, key=lambda peer: (peer != me, peer))]
        return rules.authorized(rules.with_masters(definition, masters), view.orders)

    def publish(self) -> None:
        """Publish what this machine runs. The leading master first advances the definition."""
        cluster = self._host.cluster
        me = self._host.me.peer
        definition = self._recorded()
        if cluster is None:
            return
        entry = self.observer.entry()
        if me in cluster.masters:
            if cluster.has_data and me == self._leader(cluster):
                definition = self._advance(definition, cluster)
            if definition is None or definition.origin != cluster.origin:
                entry.pop("uid", None)  # a restore may bring another one
            entry |= {"definition": definition.to_json()} if definition else {}
        publish_entry(self._host, TOPIC, entry or None)

    def _leader(self, cluster: ClusterInfo) -> PeerId:
        """Return the master that writes the definition: the first one that is online and has reported its state.

        This work needs no Kubernetes, and all agents must choose the same master. So it is not the acting master.
        """
        entries = self._host.cluster_entries(TOPIC)
        me = self._host.me.peer
        able = (peer for peer in cluster.masters & entries.keys() if "shared" in entries[peer])
        return min(filter(self._host.is_online, able), default=me)

    def _advance(self, definition: Definition | None, cluster: ClusterInfo) -> Definition | None:
        if definition is None and not self.observer.is_current and not self._rollouts.orders():
            return None
        following = self._next(definition, cluster)
        following = replace(following, copies=self.next_copies(following))
        if following != definition:
            self._newest = following = replace(following, generation=cluster.generation, number=following.number + 1)
            logger.info("the cluster's definition now has the number %d", following.number)
        return following

    def _reports(self, peers: frozenset[PeerId]) -> dict[PeerId, Report]:
        machines = self._inventory.machines()
        cluster = self._host.cluster
        entries = {**self._host.cluster_entries(TOPIC), self._host.me.peer: self.observer.entry()}
        reports = {}
        for peer in peers:
            report = _report(entries.get(peer, {}), is_master=cluster is not None and peer in cluster.masters)
            if (machine := machines.get(peer)) is not None:
                version = report.kubernetes or (machine.kubernetes if machine.engine else "")
                report = replace(
                    report,
                    engine=report.engine or machine.engine,
                    kubernetes=version,
                    agent=machine.agent,
                    is_from_os_image=machine.is_from_os_image,
                )
            reports[peer] = report
        return reports

    def _load(self) -> Definition | None:
        with suppress(OSError, ValueError):
            return Definition.from_json(read_json(self._file))
        return None

    def _save(self, definition: Definition | None) -> None:
        """Keep the definition for the time when no master is left. After a failure, the next change tries again."""
        with suppress(OSError):
            write_file(self._file, json.dumps(definition and definition.to_json()).encode())
            self._saved = definition


def _report(entry: Mapping[str, Any], *, is_master: bool) -> Report:
    """Parse what a machine has published about itself."""
    report = Report(
        engine=clean(entry.get("engine")),
        kubernetes=clean(entry.get("kubernetes")),
        settings=clean(entry.get("settings")),
        settings_problem=clean(entry.get("settings_problem"), MAX_REASON),
    )
    if is_master:
        with suppress(*INVALID):
            own = [clean(name) for name in entry["own"][:MAX_SHARED]]
            return replace(report, shared=read_shared(entry["shared"]), own=own, uid=clean(entry.get("uid")))
    return report
