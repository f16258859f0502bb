"""Runs a relay on its sockets until the process is told to end."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import pwd
import resource
import signal
import socket
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass

from kairos_core import TCP_NOTSENT_LOWAT, Address, ConfigError, NetworkError
from kairos_discovery_relay.server.dht_port import DhtNode, serving_dht
from kairos_discovery_relay.server.limits import Limits
from kairos_discovery_relay.server.relay import Relay

log = logging.getLogger("kairos.relay")

BACKLOG = 1024
"""Connections that the kernel accepts before the relay does: after a restart all members come at once."""

UNSENT = 1 << 18
"""Bytes that the kernel takes for a connection beyond what is on its way. Without this limit it takes megabytes, in
which datagrams wait for seconds, and which `Limits.memory` does not count. Raising it lets larger bursts through."""

KEEPALIVE = {socket.TCP_KEEPIDLE: 60, socket.TCP_KEEPINTVL: 15, socket.TCP_KEEPCNT: 4}
"""Two minutes until the kernel ends a connection whose machine is gone. Streams have no PINGs of their own."""


@dataclass(frozen=True, slots=True)
class Listen:
    """Where a relay listens, and whether it speaks TLS there. Without addresses: on all of the machine."""

    port: int
    addresses: Sequence[Address] = ()
    tls: ssl.SSLContext | None = None
    dht: DhtNode | None = None
    """The node that answers by UDP at the same addresses."""


def load_certificate(certificate: str, key: str) -> ssl.SSLContext:
    """Return the TLS context for a certificate and its key, PEM files. Raises ConfigError."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_cert_chain(certificate, key, password="")  # else OpenSSL would ask on the terminal
    except OSError as error:
        reason = "they are not what OpenSSL expects" if isinstance(error, ssl.SSLError) else error.strerror
        raise ConfigError(
            f"cannot use the certificate {certificate} with the key {key}: {reason}. Name two PEM files that belong "
            "together and that this user may read; the key must have no password."
        ) from None
    return context


@asynccontextmanager
async def relaying(listen: Listen, limits: Limits) -> AsyncIterator[Relay]:
    """Run a relay while the context lasts. Raises NetworkError when an address cannot be had."""
    relay = Relay(limits, listen.tls)
    servers: list[asyncio.Server] = []
    watch = asyncio.create_task(relay.watch())
    try:
        with ExitStack() as udp_ports:
            for address in listen.addresses or (Address("", listen.port),):
                listener = _listen(address)
                relay.ports.append(listener.getsockname()[1])
                servers.append(await relay.loop.create_server(relay.accept, sock=listener, backlog=BACKLOG))
                try:
                    if listen.dht is not None:
                        udp_ports.enter_context(serving_dht(relay, listen.dht, listener))
                except OSError as error:  # members that need the relay alone must not lose it
                    log.warning(_NO_DHT, address.port, error.strerror)
            yield relay
    finally:
        watch.cancel()
        for server in servers:
            server.close()
        await relay.close()


async def run_relay(listen: Listen, limits: Limits, metrics: Address | None) -> None:
    """Run a relay until SIGTERM or SIGINT. Raises NetworkError when an address cannot be had."""
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with relaying(listen, limits) as relay:
        from kairos_discovery_relay.server.metrics import serving_metrics  # noqa: PLC0415 - 3 MB for who wants none

        with serving_metrics(relay, metrics) if metrics else nullcontext():
            give_up_root()
            where = ", ".join(map(str, listen.addresses)) or f"port {listen.port} of all addresses"
            log.info("relay on %s%s%s", where, " with TLS" * bool(listen.tls), f"; metrics: http://{metrics}/metrics")
            await stop.wait()
    log.info("ended")


def give_up_root() -> None:
    """Become the user `nobody` for good, if this process is root: what strangers send is read without any power."""
    if os.geteuid() == 0:
        nobody = pwd.getpwnam("nobody")
        os.setgroups([])
        os.setgid(nobody.pw_gid)
        os.setuid(nobody.pw_uid)


def allow_connections(wanted: int) -> int:
    """Raise this process' limit of open files as far as it may; return how many connections it leaves room for."""
    spare = 64
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft = max(soft, min(hard, wanted + spare))
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return min(wanted, soft - spare)


def _listen(address: Address) -> socket.socket:
    """Listen on an address; on `::`, and without a host, for IPv4 too."""
    is_ipv6 = address.is_ipv6 or not address.host
    is_dual = address.host in ("", "::") and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_ipv6 and (address.host or is_dual) else socket.AF_INET
    try:
        listener = socket.create_server(
            (address.host, address.port), family=family, backlog=BACKLOG, dualstack_ipv6=is_dual
        )
    except OSError as error:
        raise NetworkError(_refusal(address, error)) from None
    # The connections that it accepts have the same options. Source: socket(7), tcp(7).
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (KEEPALIVE | {TCP_NOTSENT_LOWAT: UNSENT}).items():
        listener.setsockopt(socket.IPPROTO_TCP, option, value)
    return listener


_NO_DHT = "no DHT on UDP port %d: %s. See which program has it: ss -lunp. Choose another with --listen, or say --no-dht"

_ADVICE = {
    errno.EADDRINUSE: "See which program listens there: ss -ltnp. End it, or choose another port with --listen, and "
    "name that port to the members.",
    errno.EACCES: "Ports below 1024 need root or CAP_NET_BIND_SERVICE. Run it as root, which it gives up once it "
    "listens, or choose another port: --listen 0.0.0.0:8443",
    errno.EADDRNOTAVAIL: "See the addresses that this machine has: ip address",
}


def _refusal(address: Address, error: OSError) -> str:
    where = str(address) if address.host else f"port {address.port}"
    number = error.errno or 0
    # Python puts words of its own around the kernel's. Negative numbers are getaddrinfo's, for names.
    reason = os.strerror(number) if number > 0 else "the name is not found"
    return f"cannot listen on {where}: {reason}. {_ADVICE.get(number, 'Choose another address with --listen.')}"
