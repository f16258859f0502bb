"""The messages between the agent and the data plane: one JSON object per line, over a socket pair.

Keys are passed only in these messages, because other processes could read arguments and the environment.
"""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from types import UnionType
from typing import Any, get_args, get_origin, get_type_hints

from kairos_net_vpn.host.offloads import Offloads
from kairos_net_vpn.wireguard.spec import Timing

VERSION = 1
_OPTIONAL = {"optional": True}
"""Marks a field that is sent only if it differs from its default, because an agent rejects unknown fields."""
MAX_LINE = 4 << 20
"""Maximum bytes in one line; enough for the statistics of 4096 peers."""


class OtherVersion(ValueError):
    """Raised when the agent and the data plane use different versions of their control protocol."""


@dataclass(frozen=True, slots=True)
class Configure:
    """The agent's first message to the data plane, which contains the configuration.

    `address` is this node's inner address, `subnet` the network of all inner addresses. `ipv6` has both for IPv6
    (`fd12:3456:789a::a01:5/64`), and is empty without it. `routes` are networks behind this node. `interface` and
    `port` (0: any) are those that the agent asked for: an agent takes over only a data plane with the same ones.
    """

    private_key: bytes = field(repr=False)
    psk: bytes = field(repr=False)
    address: str
    subnet: str
    mtu: int
    timing: Timing = field(default_factory=Timing)
    ipv6: str = ""
    routes: tuple[str, ...] = ()
    allowed: Offloads = field(default_factory=Offloads)
    interface: str = ""
    port: int = 0

    def digest(self) -> bytes:
        """Return a digest of this configuration. It does not reveal the keys."""
        return hashlib.blake2s(encode(self)).digest()


@dataclass(frozen=True, slots=True)
class SetPeer:
    """Tells the data plane to add or update a peer: its public key, possible endpoints and VPN addresses.

    Packets for `routes` and `pods` go to the peer; packets from `standby` are accepted from it. `eager` asks for a
    session without waiting for a packet. `records` marks a Kairos node. `psk` is a pre-shared key for this
    peer instead of the network's. `keepalive` is the interval of persistent keepalives in seconds (0: none).
    """

    key: bytes
    endpoints: tuple[str, ...]
    addresses: tuple[str, ...]
    eager: bool = True
    routes: tuple[str, ...] = ()
    standby: tuple[str, ...] = ()
    records: bool = False
    psk: bytes | None = field(default=None, repr=False)
    keepalive: float = 0.0
    pods: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ForgetPeer:
    key: bytes


@dataclass(frozen=True, slots=True)
class AddPath:
    """Gives the data plane a UDP socket that is connected to a peer. The descriptor is sent with it (SCM_RIGHTS)."""

    key: bytes


@dataclass(frozen=True, slots=True)
class SetPods:
    """Tells the data plane this machine's pod networks, so that it accepts packets for them."""

    own: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Moved:
    """Tells the data plane that this machine's addresses changed. It then sends keepalives to inform its peers."""


@dataclass(frozen=True, slots=True)
class Ask:
    """Asks the data plane for its statistics. The data plane answers each request with one Stats message, in order."""


@dataclass(frozen=True, slots=True)
class Leave:
    """Tells the data plane to exit immediately, because the agent is shutting down cleanly."""


@dataclass(frozen=True, slots=True)
class Linger:
    """Tells the data plane how many seconds to keep running without an agent. Overrides `Timing.linger`."""

    seconds: float


@dataclass(frozen=True, slots=True)
class HandoverClaim:
    """A new agent's request to take over the running data plane. `digest` is a hash of the agent's configuration."""

    digest: bytes


@dataclass(frozen=True, slots=True)
class DataPlaneReady:
    """Tells the agent that the data plane forwards packets. `code` is a hash of its source code (program.py)."""

    code: str = ""


@dataclass(frozen=True, slots=True)
class PeerStats:
    """The statistics of one peer.

    `handshake` is the age of the newest session in seconds (None: none yet). `sent` and `received` are bytes. `refused`
    counts datagrams and packets under the peer's sessions that were dropped. `path` is `direct`, `relay` with the
    public key of the peer that relays, or `detour` (None: not reached yet). `mtu` is the path MTU, including the IP
    header (None: unknown). `awaits_answer`: the peer has not yet answered data or a handshake.
    """

    key: bytes
    endpoint: str | None
    handshake: float | None
    sent: int
    received: int
    refused: int = 0
    path: str | None = None
    mtu: int | None = None
    awaits_answer: bool = field(default=False, metadata=_OPTIONAL)


@dataclass(frozen=True, slots=True)
class Stats:
    """The data plane's counters since its process started."""

    peers: tuple[PeerStats, ...]
    drops: Mapping[str, int]
    offloads: Offloads = field(default_factory=Offloads)
    """The offloads that the packet path uses now."""
    seen: tuple[str, ...] = ()
    """The endpoints from which peers receive this node's datagrams."""


type Message = (
    Configure
    | SetPeer
    | ForgetPeer
    | AddPath
    | SetPods
    | Moved
    | Ask
    | Leave
    | Linger
    | HandoverClaim
    | DataPlaneReady
    | Stats
)

_KINDS: dict[str, type[Any]] = {
    "configure": Configure,
    "set": SetPeer,
    "forget": ForgetPeer,
    "path": AddPath,
    "pods": SetPods,
    "moved": Moved,
    "ask": Ask,
    "leave": Leave,
    "linger": Linger,
    "claim": HandoverClaim,
    "ready": DataPlaneReady,
    "stats": Stats,
}
_NAMES = {kind: name for name, kind in _KINDS.items()}
_NESTED = {"timing": Timing, "peers": PeerStats, "allowed": Offloads, "offloads": Offloads}
_HINTS = {kind: get_type_hints(kind) for kind in (*_KINDS.values(), *_NESTED.values())}
_BYTES = frozenset({"private_key", "psk", "key", "digest"})


def encode(message: Message) -> bytes:
    """Encode a control message as one line of JSON."""
    document = {"v": VERSION, "kind": _NAMES[type(message)], **_plain(message)}
    return json.dumps(document, separators=(",", ":")).encode() + b"\n"


def decode(line: bytes) -> Message:
    """Decode a message. Raises OtherVersion or ValueError. The error omits the line, which may contain a key.

    The versions differ when the package was upgraded under a running agent, and the data plane restarted.
    """
    try:
        document = json.loads(line.decode())  # json.loads guesses the encoding of bytes
        version = document.pop("v")
        kind = _KINDS[document.pop("kind")]
        if version == VERSION:
            message: Message = _typed(kind, document)
            return message
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        raise ValueError("invalid message between the agent and the VPN's data plane") from None
    shown = version if type(version) is int else "an invalid version"
    raise OtherVersion(f"expected data plane protocol version {VERSION}, got {shown}: restart the agent")


def _plain(value: object) -> Any:
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, tuple):
        return [_plain(item) for item in value]
    if hasattr(value, "__dataclass_fields__"):
        items = ((f, getattr(value, f.name)) for f in fields(value))  # type: ignore[arg-type]
        return {f.name: _plain(item) for f, item in items if not (f.metadata.get("optional") and item == f.default)}
    return value


def _typed(kind: type[Any], document: Mapping[str, Any]) -> Any:
    made = kind(**{name: _field(name, value) for name, value in document.items()})
    if not all(_fits(getattr(made, name), hint) for name, hint in _HINTS[kind].items()):
        raise ValueError(f"a field of the message {kind.__name__} has a wrong type")
    return made


def _fits(value: Any, hint: Any) -> bool:
    """Return True if a value has the type of its field's annotation."""
    origin = get_origin(hint)
    inner = get_args(hint)
    if origin is UnionType:
        return any(_fits(value, each) for each in inner)
    if origin is tuple:
        return isinstance(value, tuple) and all(_fits(item, inner[0]) for item in value)
    if origin is Mapping:
        return isinstance(value, dict) and all(_fits(item, inner[1]) for item in value.values())
    return type(value) is hint or (hint is float and type(value) is int)


def _field(name: str, value: Any) -> Any:
    if name in _BYTES and value is not None:
        return base64.b64decode(value, validate=True)
    if name in _NESTED and isinstance(value, dict):
        return _typed(_NESTED[name], value)
    if isinstance(value, list):
        return tuple(_typed(_NESTED[name], item) if name in _NESTED else item for item in value)
    return value
