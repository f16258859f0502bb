"""The ports that a listener opens, and the three datagrams that agree on a path. No I/O.

    step u8 | the dialer's member ID 4 | HMAC-SHA256 of both and of the listener's external address, 16

Several probes may get through at once, so the dialer confirms one. A path grants no access: the protocol that uses it
authenticates the peer again.
"""

from __future__ import annotations

import hmac
from enum import IntEnum

from kairos_core.model import Address

MEMBER_ID = 4
MAC = 16
SIZE = 1 + MEMBER_ID + MAC

PORTS = range(1024, 65536)
"""The external ports that a NAT may pick."""

STRIDE = 127
"""The distance between the opened ports, and so the average number of probes. A lower value needs more entries in the
listener's router. Even spacing by a prime also suits NATs that count in steps, or give a customer a block of ports."""


class Step(IntEnum):
    """The kinds of datagrams, in the order in which they are sent."""

    PROBE = 1
    ACCEPT = 2
    CONFIRM = 3


def opened_ports(listener_port: int) -> range:
    """Return the source ports from which the listener at an external port can be reached."""
    return PORTS[listener_port % STRIDE :: STRIDE]


def encode(secret: bytes, step: Step, dialer: bytes, listener: Address) -> bytes:
    """Return the datagram for one step."""
    head = bytes([step]) + dialer
    return head + hmac.digest(secret, head + str(listener).encode(), "sha256")[:MAC]


def decode(secret: bytes, data: bytes, listener: Address) -> tuple[Step, bytes] | None:
    """Return the step and the dialer's ID, or None unless a member has made the datagram for this listener."""
    if len(data) != SIZE or data[0] not in tuple(Step):
        return None
    step = Step(data[0])
    dialer = data[1 : 1 + MEMBER_ID]
    return (step, dialer) if hmac.compare_digest(data, encode(secret, step, dialer, listener)) else None
