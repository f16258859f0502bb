"""The JSON types of EdgeVPN's API."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Summary:
    """Counts, and this node's peer id."""

    Files: int
    Machines: int
    Users: int
    Services: int
    BlockChain: int
    OnChainNodes: int
    Peers: int
    NodeID: str


@dataclass(frozen=True)
class MachineRow:
    """A node of the network."""

    PeerID: str
    Hostname: str
    OS: str
    Arch: str
    Address: str
    Version: str
    Connected: bool
    OnChain: bool
    Online: bool


@dataclass(frozen=True)
class PeerRow:
    """A peer id, and whether it answers."""

    ID: str
    Online: bool


@dataclass(frozen=True)
class UserRow:
    """An entry of the bucket users."""

    PeerID: str
    Timestamp: str


@dataclass(frozen=True)
class ServiceRow:
    """An entry of the bucket services or files."""

    PeerID: str
    Name: str


@dataclass(frozen=True)
class DnsRow:
    """Records for the names that a regular expression matches."""

    Regex: str
    Records: dict[str, str]


@dataclass(frozen=True)
class Block:
    """The ledger in the form of a block."""

    Index: int
    Timestamp: str
    Storage: dict[str, dict[str, str]]
    Hash: str
    PrevHash: str


@dataclass(frozen=True)
class Bandwidth:
    """Total bytes, and the recent rate in bytes per second."""

    TotalIn: int
    TotalOut: int
    RateIn: float
    RateOut: float


@dataclass(frozen=True)
class Announced:
    """The response of EdgeVPN's API to a write."""

    State: str
