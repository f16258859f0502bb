"""The JSON types of EdgeVPN's API."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Summary:
    """EdgeVPN's network summary: the numbers of machines, users, services and files, and this node's peer id."""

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
    """A row of EdgeVPN's peer list: a peer id, and whether that peer is online."""

    ID: str
    Online: bool


@dataclass(frozen=True)
class UserRow:
    """An entry of the ledger bucket `users`."""

    PeerID: str
    Timestamp: str


@dataclass(frozen=True)
class ServiceRow:
    """An entry of the ledger bucket `services` or `files`."""

    PeerID: str
    Name: str


@dataclass(frozen=True)
class DnsRow:
    """The DNS records for all host names that match a regular expression."""

    Regex: str
    Records: dict[str, str]


@dataclass(frozen=True)
class Block:
    """The whole ledger, in the format of a block of EdgeVPN's blockchain."""

    Index: int
    Timestamp: str
    Storage: dict[str, dict[str, str]]
    Hash: str
    PrevHash: str


@dataclass(frozen=True)
class Bandwidth:
    """Traffic statistics: the total bytes received and sent, and the recent rates in bytes per second."""

    TotalIn: int
    TotalOut: int
    RateIn: float
    RateOut: float


@dataclass(frozen=True)
class Announced:
    """The response of EdgeVPN's API to a write."""

    State: str
