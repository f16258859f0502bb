"""The limits of a relay, each with the attack or fault that it stops. Pure."""

from __future__ import annotations

from dataclasses import dataclass

MIB = 1 << 20


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits that a relay sets for its clients.

    Anybody can make a key and so a room: only these limits protect the relay from strangers.
    """

    rooms: int = 10_000
    """Rooms at a time. Stops who makes rooms without end; raising it costs 1 KB of memory for each."""

    members: int = 1_000
    """Members of a room. Each who comes is told to all others: stops a room whose members keep the relay busy so."""

    connections: int = 20_000
    """Connections at a time, calls included. Keeps the process below its limit of file descriptors."""

    host: int = 2_000
    """Connections of one host (IPv4 address, or /64 of IPv6). Stops one host from taking them all; a large site behind
    one address needs one for each machine, and two for each call."""

    greeting: int = 128
    """Connections of one host before their hello. Stops who opens connections and says nothing. A site whose machines
    all return at once may be over it for a moment; they try again."""

    hello: float = 10.0
    """Seconds until the hello has come, a TLS handshake included. Stops who sends it one byte at a time."""

    idle: float = 60.0
    """Seconds without a byte after which a member is gone; it is asked by a PING after half of them. Stops dead
    machines from staying in their rooms. Lowering it notices them sooner, and costs more PINGs."""

    rate: float = 125e6
    """Bytes per second of each connection, 1 Gbit/s; a faster sender is read more slowly. Stops a member that would
    take the whole line."""

    waiting: int = MIB // 2
    """Bytes that wait for one member; more datagrams are dropped, as in a router. Raising it loses less in bursts, and
    makes the others' packets wait behind them: at 10 MB/s this is 50 ms."""

    memory: int = 256 * MIB
    """Bytes that wait in all. Stops many members that read nothing from taking the machine's memory."""

    calls: int = 256
    """Streams of a room at a time. Stops a room that takes all connections."""

    answer: float = 10.0
    """Seconds until a call is answered. Stops calls to members that never will from piling up."""
