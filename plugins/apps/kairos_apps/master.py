"""Watches the Ingresses and HTTPRoutes on a master, publishes their hosts in the ledger, and keeps their certificates.

Every master publishes, so that the list outlives any of them. Only the responsible one writes to Kubernetes: with
different clocks, several would replace each other's certificates forever.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import aclosing, suppress
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from kairos_apps import sources
from kairos_apps.certificates import Signer
from kairos_apps.entry import with_problems
from kairos_apps.ingresses import OWNER
from kairos_apps.listing import AUTHORITIES, TOPIC, applications, responsible_master
from kairos_apps.plan import ROOT_NAME, Snapshot, make_plan
from kairos_apps.states import ENABLE, NO_AUTHORITY, HostState, Problem
from kairos_apps.writer import Writer
from kairos_core import EngineError, JobHost
from kairos_core.model import Remedy
from kairos_sdk.kubernetes.cache import FAILING_AFTER, cache_of, findings_of
from kairos_sdk.kubernetes.client import KubernetesClient

if TYPE_CHECKING:
    from kairos_apps.issuer import Issuer

RECHECK = 3600.0
"""Seconds between two checks for certificates that are due."""

LOOK = 30.0
"""Seconds between two looks at the clock. After a suspend or a corrected clock, certificates may be due at once."""

LEAP = 600.0
"""Seconds by which the clock must have been changed for such a check."""

REST = 4
"""After each plan, the master rests this many times as long as it took. So many changes cost a fifth of a CPU."""

MAX_REST = 2.0
"""Seconds. A plan also takes long if the machine is busy with something else."""

_NOT_ENABLED = Problem("HTTPS is not enabled", ENABLE, code=NO_AUTHORITY)
_NO_KEY = Problem("no certificates are issued: the cluster's CA has no key yet", ENABLE, code=NO_AUTHORITY)


class IngressPublisher:
    """The master's part of the job `apps`. Until the cluster has an Ingress or an HTTPRoute, it only watches for one.

    `states` has all hosts. It is outdated unless `is_current`. The `listeners` are called when either has changed.
    """

    def __init__(self, host: JobHost) -> None:
        self.states: tuple[HostState, ...] = ()
        self.is_current = False
        self.listeners: list[Callable[[], None]] = []
        self._host = host
        self._changed = asyncio.Event()
        self._sources = sources.Sources(cache_of(host), self._changed.set)
        self._writer = Writer(self._connect, self._changed.set)
        self._holders: Mapping[str, str] = {}
        self._users_secrets: Collection[str] = ()

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            await self._run()
        except Exception:
            self._writer.stop()
            self._report(self.states, is_current=False)
            self._mark_stale()
            raise

    async def _run(self) -> None:
        async with aclosing(self._sources), asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_network())
            tasks.create_task(self._writer.run())
            while True:
                self._changed.clear()
                began = time.monotonic()
                date = self._now()
                await self._update()
                await asyncio.sleep(min(REST * (time.monotonic() - began), MAX_REST))
                await self._wait(began, date)

    async def _wait(self, began: float, date: datetime) -> None:
        """Wait until the next plan is due. The last one `began` at that monotonic time, and had that `date`."""
        end = time.monotonic() + (RECHECK if self.is_current else FAILING_AFTER)
        while not self._changed.is_set() and (now := time.monotonic()) < end:
            if abs((self._now() - date).total_seconds() - (now - began)) > LEAP:
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(min(LOOK, end - now)):
                    await self._changed.wait()

    def _now(self) -> datetime:
        """Return the earlier of this machine's time and the network's.

        A clock that is far ahead would replace all certificates with ones that are not valid yet.
        """
        return datetime.now(UTC) + timedelta(seconds=min(self._host.clock_offset, 0))

    async def _update(self) -> None:
        members = [each.address for each in self._host.cluster_members()]
        await self._sources.adjust(has_https=bool(self._certificates()), members=members)
        if self._host.kubeconfig is None or not self._sources.is_current:
            self._writer.stop()
            if self._host.kubeconfig is None or self._sources.is_failing:
                self._mark_stale()
            self._report(self.states, is_current=False)
            return
        issuer = self._issuer()
        plan = await asyncio.to_thread(make_plan, self._snapshot(issuer))  # with thousands of hosts, it takes a while
        self._holders = plan.holders
        self._users_secrets = plan.users_secrets
        self._host.publish(TOPIC, plan.entry or None)
        is_responsible = responsible_master(self._host)[0] in (None, self._host.me.peer)
        self._writer.want(plan.changes if is_responsible else (), issuer)
        self._report(plan.states, is_current=True)

    def _snapshot(self, issuer: Issuer | None) -> Snapshot:
        objects = self._sources.objects
        certificates = self._certificates()
        roots = objects(sources.ROOTS)
        why_no_issuer = _NO_KEY if certificates else _NOT_ENABLED
        return Snapshot(
            ingresses=list(objects(sources.INGRESSES).values()),
            routes=list(objects(sources.ROUTES).values()),
            gateways=objects(sources.GATEWAYS),
            classes=objects(sources.CLASSES).keys(),
            secrets=objects(sources.SECRETS),
            reserved=self._reserved_names(),
            recorded=next(iter(objects(sources.HOLDERS).values()), {}),
            holders=self._holders,
            unreadable=self._sources.namespaces_with_problems(),
            users_secrets=self._users_secrets,
            listed=[each.host for each in applications(self._host)],
            internal=self._internal_addresses(),
            roots={name: roots.get(f"{name}/{ROOT_NAME}", "") for name in objects(sources.NAMESPACES)},
            root=certificates.get("root", ""),
            key=issuer.public_key if issuer else None,
            signer=issuer.signer if issuer else Signer(problem=why_no_issuer),
            problems=[*self._problems_of_the_ca(issuer), *self._problems_of_tables()],
            failures=self._writer.failures,
            now=self._now(),
        )

    def _issuer(self) -> Issuer | None:
        for key in self._sources.objects(sources.KEY).values():
            from kairos_apps.issuer import Issuer  # noqa: PLC0415 - the X.509 library is large

            return Issuer(key, self._certificates().get("intermediate", ""), self._now())
        return None

    def _problems_of_the_ca(self, issuer: Issuer | None) -> list[Problem]:
        if issuer is None:
            return []
        if self._certificates().get("operator") != str(self._host.signing_key):
            message = "the root CA for HTTPS belongs to a former key"
            return [Problem(message, ENABLE, code="https-root-outdated"), *issuer.problems]
        return issuer.problems

    def _problems_of_tables(self) -> list[Problem]:
        findings = (each for table in self._sources.tables.values() for each in findings_of(table, time.monotonic()))
        return [Problem(each.message, Remedy.of(each), each.code, each.subject) for each in findings]

    def _connect(self) -> KubernetesClient:
        if (kubeconfig := self._host.kubeconfig) is None:
            raise EngineError("Kubernetes is not ready on the master")
        return KubernetesClient(kubeconfig.get_secret_value(), OWNER)

    async def _follow_network(self) -> None:
        host = self._host
        before = None
        async for _ in host.changes():
            names = (self._reserved_names(), self._internal_addresses()) if self.states else None
            state = host.kubeconfig is None, responsible_master(host)[0], self._certificates(), host.signing_key, names
            if state != before:
                before = state
                self._changed.set()

    def _reserved_names(self) -> set[str]:
        machines = (name.lower() for each in self._host.members() for name in (each.name, each.peer.short))
        return {*(name for name in machines if "*" not in name), *self._host.signed_values("names/")}

    def _internal_addresses(self) -> dict[str, str]:
        """Map the addresses of Nodes to those in the VPN. If a Node has an external one, k3s lists only those."""
        members = {each.address for each in self._host.cluster_members()}
        internal: dict[str, str] = {}
        for addresses in self._sources.objects(sources.NODES).values():
            for own in members.intersection(addresses):
                internal |= dict.fromkeys(addresses, str(own))
        return internal

    def _certificates(self) -> Mapping[str, str]:
        return dict(self._host.signed_values(AUTHORITIES).get(self._host.me.cluster, {}))

    def _mark_stale(self) -> None:
        """Keep the names, but let the members prefer another master's list. A restore may be replacing the key."""
        if entry := self._host.cluster_entries(TOPIC).get(self._host.me.peer):
            fields = {**entry, "is_stale": True, "key": ""}
            if problems := self._problems_of_tables() if self._host.kubeconfig else []:
                fields.pop("problems", None)
                fields.pop("details", None)
                fields = with_problems(fields, problems)
            self._host.publish(TOPIC, fields)

    def _report(self, states: tuple[HostState, ...], *, is_current: bool) -> None:
        if (states, is_current) != (self.states, self.is_current):
            self.states = states
            self.is_current = is_current
            for listener in tuple(self.listeners):
                listener()
