"""Runs the multicast DNS sockets, announcements and cache, using zeroconf.

Instance names are random, so the 1.2 s of probing for name conflicts is skipped. Queries are repeated quickly, because
the first packets are often lost while a network comes up.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import sys
from collections.abc import Callable, Iterable
from itertools import islice

from zeroconf import DNSQuestionType, Error, IPVersion, ServiceStateChange, Zeroconf
from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

from kairos_core import Address, NetworkError
from kairos_discovery_mdns.instance import SERVICE_TYPE, addresses_of, instance_name, rendezvous_of
from kairos_discovery_mdns.lan import Lan
from kairos_discovery_mdns.local_link import MDNS_PORT, LocalZeroconf

log = logging.getLogger("kairos.discovery.mdns")

TTL = 120
"""Seconds for which peers cache our records after the last announcement (RFC 6762, section 10).

A higher value reports a crashed node for longer. Below twice the announcement interval, peers have to query for us.
"""

MAX_REPORTED = 1024
"""Maximum instances reported in one pass. This limits the cost of a flood of forged instances."""

MAX_RESOLVING = 32
"""Maximum concurrent address queries. Further instances are resolved in the next round."""

# A record's type and class (RFC 1035, sections 3.2.2 and 3.2.4).
_PTR = 12
_IN = 1


class Responder:
    """Announces this node by mDNS on the LAN, and reports the announcements of peers."""

    def __init__(self, port: int, suffix: str, host: str) -> None:
        """Create an mDNS responder for `port`. `host` is a random host name; `suffix` ends each instance name."""
        self._port = port
        self._suffix = suffix
        self._host = host
        self._ours: dict[str, AsyncServiceInfo] = {}
        self._lan = Lan()
        self._ttl = TTL
        self._zeroconf: AsyncZeroconf | None = None
        self._browser: AsyncServiceBrowser | None = None
        self._resolving: dict[str, asyncio.Task[None]] = {}
        self._accept: Callable[[], frozenset[str]] = frozenset
        self._found: Callable[[Address], None] = lambda address: None

    def report(self, accept: Callable[[], frozenset[str]], found: Callable[[Address], None]) -> None:
        """Set the callbacks for discovered peers, before `start`.

        `accept` returns the mDNS names of this network. `found` receives the address of each peer that announces such a
        name.
        """
        self._accept = accept
        self._found = found

    async def start(self, lan: Lan) -> None:
        """Open the sockets and browse for peers. Raises NetworkError."""
        version = IPVersion.All if _has_ipv6() else IPVersion.V4Only
        try:
            _check_port(socket.AF_INET6 if version is IPVersion.All else socket.AF_INET)
            self._zeroconf = AsyncZeroconf(zc=LocalZeroconf(lan, version, self._accept))
            await self._engine.async_wait_for_start()
        except (OSError, RuntimeError, Error) as error:
            raise _refused(error) from error
        self._engine.filter_sockets()
        self._lan = lan
        self._browse()

    @property
    def _engine(self) -> LocalZeroconf:
        assert self._zeroconf is not None, "the responder is used before start"
        assert isinstance(self._zeroconf.zeroconf, LocalZeroconf)
        return self._zeroconf.zeroconf

    async def use(self, lan: Lan) -> Lan:
        """Switch mDNS to these interfaces. This takes half a second, while the announcements are repeated."""
        self.set_neighbors(lan)
        for info in self._ours.values():
            info.addresses = _packed(lan)
            self._engine.registry.async_update(info)
        try:
            await self._engine.async_update_interfaces(interfaces=list(lan.sources))
        finally:
            self._engine.filter_sockets()
        return lan

    def set_neighbors(self, lan: Lan) -> None:
        """Answer the hosts in the subnets of `lan` from now on."""
        self._lan = lan
        self._engine.lan = lan

    async def announce(self, rendezvous: Iterable[str]) -> None:
        """Start announcing these network identifiers by mDNS. This takes half a second, as packets are repeated."""
        names = {instance_name(name, self._suffix) for name in rendezvous} - set(self._ours)
        infos = [self._info(name) for name in names]
        self._ours |= {info.name: info for info in infos}
        # "Cooperating" skips probing for conflicts: no other node has this random suffix.
        started = [await self._engine.async_register_service(info, cooperating_responders=True) for info in infos]
        await asyncio.gather(*started)

    async def withdraw(self, rendezvous: Iterable[str]) -> None:
        """Stop announcing these names by sending mDNS goodbye packets (RFC 6762, section 10.1)."""
        names = {instance_name(name, self._suffix) for name in rendezvous}
        infos = [self._ours.pop(name) for name in names & set(self._ours)]
        await asyncio.gather(*[await self._engine.async_unregister_service(info) for info in infos])

    def _info(self, name: str) -> AsyncServiceInfo:
        return AsyncServiceInfo(
            SERVICE_TYPE,
            name,
            port=self._port,
            properties={"v": "1"},
            server=f"{self._host}.local.",
            host_ttl=self._ttl,
            other_ttl=self._ttl,
            addresses=_packed(self._lan),
        )

    def set_ttl(self, seconds: int) -> None:
        """Set how long peers cache our records, from the next announcement or response on."""
        self._ttl = seconds
        for info in self._ours.values():
            info.host_ttl = seconds
            info.other_ttl = seconds
            self._engine.registry.async_update(info)

    def repeat(self) -> None:
        """Send all announcements once more."""
        for info in self._ours.values():
            self._engine.async_send(self._engine.generate_service_broadcast(info, None))

    async def ask(self) -> None:
        """Report the cached mDNS services, and query for others. Cached services need not respond (RFC 6762, 7.1)."""
        if self._browser is not None:
            await self._browser.async_cancel()
        # Ask for multicast responses: with two nodes on one machine, a unicast response reaches only one of them.
        self._browse(DNSQuestionType.QM)

    def _browse(self, question: DNSQuestionType | None = None) -> None:
        self._browser = AsyncServiceBrowser(
            self._engine, SERVICE_TYPE, handlers=[self._changed], question_type=question
        )

    def report_known(self) -> None:
        """Report all cached mDNS peers again, since the accepted names may have changed or addresses been lost."""
        for name in self._known():
            self._report(name)

    def count_known(self) -> int:
        """Return how many other nodes of this network are in the cache."""
        return len(self._known())

    def _known(self) -> list[str]:
        accept = self._accept()
        pointers = self._engine.cache.async_all_by_details(SERVICE_TYPE, _PTR, _IN)
        names = (str(getattr(pointer, "alias", "")) for pointer in pointers)
        return list(islice((name for name in names if self._is_wanted(name, accept)), MAX_REPORTED))

    def _is_wanted(self, name: str, accept: frozenset[str]) -> bool:
        return rendezvous_of(name) in accept and name.lower() not in self._ours

    # zeroconf passes these arguments by keyword
    def _changed(self, zeroconf: Zeroconf, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        if state_change is not ServiceStateChange.Removed and self._is_wanted(name, self._accept()):
            self._report(name)

    def _report(self, name: str) -> None:
        info = AsyncServiceInfo(SERVICE_TYPE, name)
        if info.load_from_cache(self._engine):
            self._report_addresses(info)
        elif name not in self._resolving and len(self._resolving) < MAX_RESOLVING:
            task = asyncio.create_task(self._resolve(info), name=f"mdns: resolve {name}")
            self._resolving[name] = task
            task.add_done_callback(lambda _: self._resolving.pop(name, None))

    async def _resolve(self, info: AsyncServiceInfo) -> None:
        if await info.async_request(self._engine, timeout=3000):
            self._report_addresses(info)

    def _report_addresses(self, info: AsyncServiceInfo) -> None:
        links = dict(socket.if_nameindex())
        for address in addresses_of(info.port, info.parsed_scoped_addresses(), links):
            self._found(address)

    async def close(self) -> None:
        """Send goodbye packets and close the sockets; takes a quarter of a second."""
        if self._zeroconf is None:
            return
        for task in list(self._resolving.values()):
            task.cancel()
        await asyncio.gather(*self._resolving.values(), return_exceptions=True)
        if self._browser is not None:
            await self._browser.async_cancel()
        await self._zeroconf.async_close()


def _packed(lan: Lan) -> list[bytes]:
    return [
        socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address) for address in lan.addresses
    ]


def _has_ipv6() -> bool:
    try:
        socket.socket(socket.AF_INET6, socket.SOCK_DGRAM).close()
    except OSError:
        return False
    return True


def _check_port(family: socket.AddressFamily) -> None:
    # zeroconf would leave its socket open when it cannot bind it.
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if sys.platform != "win32":
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        probe.bind(("", MDNS_PORT))


def _refused(error: Exception) -> NetworkError:
    if isinstance(error, OSError) and error.errno == errno.EADDRINUSE:
        return NetworkError(
            "cannot announce this node by mDNS: another process has exclusive use of UDP port 5353. "
            "If it is avahi, set disallow-other-stacks=no in /etc/avahi/avahi-daemon.conf; "
            "or list the nodes under p2p.peers"
        )
    return NetworkError(
        f"cannot announce this node by mDNS: {error}. Nodes can also be listed under p2p.peers as host:port"
    )
