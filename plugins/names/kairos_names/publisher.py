"""Publishes the ledger's DNS names to /etc/hosts, a DNS server and CoreDNS. Each of these can fail independently.

ledger ──> Zone ──┬──> /etc/hosts     for this machine
                  ├──> DNS server     for wildcards, patterns and phones
                  └──> CoreDNS        for pods; on masters
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path

from kairos_core import (
    Address,
    ClusterObjects,
    Engine,
    Finding,
    JobHost,
    KairosError,
    Member,
    PeerId,
    Severity,
    interface_addresses,
    netlink,
)
from kairos_core.errors import ApiServerUnavailableError, WriteConflictError
from kairos_core.model import Command, FindingKind, Remedy
from kairos_names.applications import application_records
from kairos_names.coredns import OWNER, CoreDns, ManagedCorefileError, configure
from kairos_names.hosts_file import HostsFile, ReadOnlyHostsError
from kairos_names.masters import add_masters, master_addresses
from kairos_names.patterns import PATTERNS, Patterns
from kairos_names.redirect import PortRedirect, anycast_server, remove_tables
from kairos_names.resolved import has_other_dns, routing_domain
from kairos_names.server import DnsServer
from kairos_names.server_block import Forwarding, manual_remedy, server_block
from kairos_names.settings import DNS_PORT, NamesSettings
from kairos_names.upstream import find_upstream
from kairos_names.zone import DOMAIN, RECORDS, Zone, make_zone
from kairos_sdk.datastore.operations import finish_in_thread

logger = logging.getLogger(__name__)

TOPIC = "names"
"""The ledger topic in which a node describes its DNS server: `{"port": 7353, "forwards": true, "guests": true}`.
`forwards` means that as a master it lets CoreDNS only forward, unlike Kairos 0.8.0. `guests` means that it also answers
on port 53, and for all domains. `masters` is the network ID of the cluster whose masters it gives their name."""

REPAIR_INTERVAL = 10.0
"""Seconds between checks of each target: cloud-init rewrites the hosts file, and k3s the Corefile. A lower value
repairs them sooner."""

MAX_FAULTS = 3
"""Maximum number of ignored names that `kairos doctor` lists."""

_DNS_SERVER = "DNS server"
_NAMES_NOT_PUBLISHED = FindingKind("names-not-published", is_per_machine=True)


class Publisher:
    """Publishes the DNS names while the job runs. The attribute `findings` holds its results for `kairos doctor`."""

    def __init__(self, host: JobHost, settings: NamesSettings, root: Path, findings: dict[str, Finding]) -> None:
        self._host = host
        self._settings = settings
        self._root = root
        self._findings = findings
        self._hosts = HostsFile(root)
        self._coredns = CoreDns()
        self._config_map = (host.engine or Engine).coredns_config_map
        self._zone = Zone()
        self._patterns = Patterns()
        self._servers: list[Address] = []
        self._forwarding = Forwarding()
        self._listening = AsyncExitStack()
        self._bound: tuple[Address, int] | None = None  # with the index of the interface
        self._interface = ""
        self._redirect = PortRedirect(root)
        self._upstream: Address | None = None
        self._serves_guests = False
        self._names_masters = False
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Publish the DNS names until cancelled. If Kubernetes keeps running, the names stay in the hosts file."""
        targets = (
            ("hosts file", self._write_hosts, "run one agent or bridge with p2p.dns, as root"),
            (_DNS_SERVER, self._listen, "free the port, or set p2p.names.port"),
            ("DNS port 53", self._redirect_port, "install nftables"),
            (
                "names in pods",
                self._configure_pods,
                f"configure the cluster's DNS to forward .{DOMAIN} to a node's VPN address",
            ),
        )
        try:
            async with self._listening, self._redirect.running(), asyncio.TaskGroup() as tasks:
                for target in targets:
                    tasks.create_task(self._maintain(*target))
                await self._follow()
        finally:
            if self._host.is_needed:
                self._hosts.release()
            else:
                await finish_in_thread(self._hosts.clear)

    async def withdraw(self) -> None:
        """Remove the DNS names of an earlier agent run. On a master, wait for Kubernetes first. Raises KairosError."""
        await finish_in_thread(self._hosts.clear)
        await remove_tables()
        self._host.publish(TOPIC, None)
        async for _ in self._host.changes():
            if cluster := self._cluster():
                await configure(cluster, (), self._config_map)
                return
            if (role := self._host.me.role) and not role.is_master:
                return

    async def _follow(self) -> None:
        host = self._host
        before = None
        sources = None
        async for _ in host.changes():
            me = host.me
            members = host.members()
            signed = host.signed_values(RECORDS)
            applications = application_records(host)
            records = host.values(RECORDS)
            masters = master_addresses(host)
            # Most changes of the ledger concern no name, and a new zone validates all of them.
            if (current := (list(members), dict(records), me.cluster, dict(signed), applications, masters)) != sources:
                sources = current
                self._zone = make_zone(members, records, me.cluster, signed=signed, applications=applications)
                self._names_masters = add_masters(self._zone, masters)
            self._find_servers(members)
            self._patterns.update(host.values(PATTERNS))
            self._report_faults()
            if (state := (self._zone, self._servers, self._forwarding, me, host.kubeconfig is None)) != before:
                before = state
                self._notify()

    def _find_servers(self, members: Sequence[Member]) -> None:
        """List the DNS servers for pods: those that are online come first, and among them the masters."""
        host = self._host
        me = host.me
        masters = host.cluster.masters if host.cluster else frozenset()
        entries = host.published(TOPIC)
        nodes = [each for each in members if each.is_in_vpn and each.cluster == me.cluster and each.role]
        nodes.sort(key=lambda each: (not each.alive, each.peer not in masters))
        servers: dict[PeerId, Address] = {}
        for node in nodes:
            port = entries.get(node.peer, {}).get("port")
            if type(port) is int and 0 < port < 65536:
                servers[node.peer] = Address(str(node.address), port)
        online = {each.peer for each in nodes if each.alive}
        online_masters = online & masters
        self._servers = list(servers.values())
        self._forwarding = Forwarding(
            online=frozenset(servers[peer] for peer in online & servers.keys()),
            masters=frozenset(servers[peer] for peer in online_masters & servers.keys()),
            anycast=anycast_server(host.vpn_subnet),
            is_starting=bool(self._settings.port) and me.is_in_vpn and me.peer not in servers,
            has_old_master=any("forwards" not in entries.get(peer, {}) for peer in online_masters - {me.peer}),
        )

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def _maintain(self, check: str, update: Callable[[], Awaitable[None]], remedy: str) -> None:
        """Keep one target (hosts file, DNS server or CoreDNS) up to date. Report failures to `kairos doctor`."""
        while True:
            changed = self._changed
            try:
                if self._host.me.address is not None:  # until then, keep the names from the previous run
                    await update()
                self._findings.pop(check, None)
            except KairosError as error:
                if check not in self._findings:
                    logger.info("%s: %s", check, error)
                self._findings[check] = self._finding(check, error, remedy)
            with suppress(TimeoutError):
                async with asyncio.timeout(REPAIR_INTERVAL):
                    await changed.wait()

    def _finding(self, check: str, error: KairosError, remedy: str) -> Finding:
        severity = Severity.NOTE
        if isinstance(error, ReadOnlyHostsError):
            remedy = error.remedy
        elif isinstance(error, ApiServerUnavailableError | WriteConflictError):
            remedy = "wait: the agent tries again"
        elif isinstance(error, ManagedCorefileError):
            remedy = manual_remedy(self._servers, self._forwarding.anycast)
            if self._coredns.has_lost_block:
                severity = Severity.WRONG
        return Finding(check, severity, str(error), remedy, kind=_NAMES_NOT_PUBLISHED, subject=check)

    def _report_faults(self) -> None:
        faults = [*self._zone.faults, *self._patterns.faults]
        if faults:
            more = [f"and {len(faults) - MAX_FAULTS} more"] if len(faults) > MAX_FAULTS else []
            remedy = Remedy("rename the machine, or remove the record: ", Command("kairos name remove NAME"))
            self._findings["names"] = Finding(
                "names", Severity.NOTE, "; ".join(faults[:MAX_FAULTS] + more), remedy, code="names-conflict"
            )
        else:
            self._findings["names"] = Finding("names", Severity.OK, f"names below .{DOMAIN}: {len(self._zone.names)}")

    async def _write_hosts(self) -> None:
        # A write that finished after the job would restore the names removed on exit.
        await finish_in_thread(self._hosts.write, self._zone.host_lines())

    async def _listen(self) -> None:
        """Bind the DNS server to this node's VPN address, and rebind it when the address or interface is replaced."""
        me = self._host.me
        port = self._settings.port
        interface = next((each.interface for each in interface_addresses() if str(each.own.ip) == me.address), "")
        index = next((each.index for each in netlink.interfaces() if each.name == interface), 0)
        wanted = (Address(str(me.address), port), index) if port and index and me.is_in_vpn else None
        try:
            if wanted != self._bound:
                self._bound = None
                await self._listening.aclose()
                if wanted is not None:
                    await self._listening.enter_async_context(DnsServer(self._answer).listening(wanted[0]))
                    if await has_other_dns(self._root, interface):
                        logger.warning("%s has other DNS servers, so wildcard names do not resolve here", interface)
                    else:
                        await self._listening.enter_async_context(routing_domain(self._root, interface, wanted[0]))
                self._bound = wanted
                self._interface = interface
                self._notify()
        finally:
            self._announce()

    async def _redirect_port(self) -> None:
        server = self._bound[0] if self._bound else None
        is_redirected = False
        self._upstream = find_upstream(
            self._settings.upstream, self._root, {each.address for each in self._host.members()}
        )
        try:
            is_redirected = await self._redirect.update(self._interface, server, self._forwarding.anycast)
        finally:
            self._serves_guests = self._upstream is not None and (is_redirected or self._settings.port == DNS_PORT)
            self._announce()

    def _announce(self) -> None:
        if self._host.me.role is not None:
            entry = {"port": self._settings.port, "forwards": True, **({"guests": True} if self._serves_guests else {})}
            masters = {"masters": self._host.me.cluster} if self._serves_guests and self._names_masters else {}
            self._host.publish(TOPIC, {**entry, **masters} if self._bound else None)

    async def _answer(self, query: bytes, is_datagram: bool) -> bytes | None:
        from kairos_names.answers import Resolver  # noqa: PLC0415 - dnspython is large; most nodes get no queries

        answer = await Resolver(self._zone, self._patterns, self._upstream).answer(query, is_datagram=is_datagram)
        self._report_faults()  # a pattern may have proved too slow
        return answer

    async def _configure_pods(self) -> None:
        if kubeconfig := self._host.kubeconfig:
            forwarding = self._forwarding
            block = server_block(self._zone, self._servers, forwarding.anycast)
            if _DNS_SERVER in self._findings:
                forwarding = replace(forwarding, is_starting=False)
            await self._coredns.update(kubeconfig.get_secret_value(), block, self._config_map, forwarding)

    def _cluster(self) -> ClusterObjects | None:
        kubeconfig = self._host.kubeconfig
        return ClusterObjects(kubeconfig.get_secret_value(), OWNER) if kubeconfig else None
