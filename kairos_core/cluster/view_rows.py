"""Parses one ledger entry into one row of a `View`: a table's key and value, or None for another cluster's entry."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from ipaddress import ip_network
from typing import Any

from kairos_core.cluster.election.paxos import Ballot, Decision, VoterRegister
from kairos_core.cluster.fitness import Fitness
from kairos_core.cluster.generations.age import Age
from kairos_core.cluster.generations.histories import decode_cluster_ids
from kairos_core.cluster.generations.verdicts import Verdict, decode_verdicts
from kairos_core.cluster.view import (
    GENERATION_BYTES,
    MAX_NEEDED,
    MAX_SENTENCE,
    ApiServer,
    Departure,
    NodeEntry,
    RemovalStatus,
    Replacement,
    Report,
)
from kairos_core.crypto.seal import is_exchange_key
from kairos_core.ledger import buckets
from kairos_core.ledger.entry import Entry
from kairos_core.model import API_PORT, PeerId, Role

Row = tuple[Any, Any]

Claim = tuple[Decision, Age | None, tuple[Verdict, ...], bool]
"""A node's cluster, the age of that cluster, the verdicts, and whether it has never been ready."""

MAX_NAME = 253
"""Maximum characters read from a name: the length limit of DNS names (RFC 1123), and so of node names."""

MALFORMED = (ValueError, TypeError, KeyError, IndexError, AttributeError, OverflowError)
"""The errors that a parser raises for a malformed entry."""


def _is_of(entry: Entry, prefix: str) -> bool:
    """Return True if an entry's key is exactly `<prefix>/<author>`. This limits each author to one entry."""
    return entry.key == f"{prefix}/{entry.author}"


def _read_generation(entry: Entry, election: str) -> Row | None:
    """Return the generation that an entry supports, and the clusters that it replaces (None if it does not say)."""
    rank, details = entry.content
    if not (isinstance(rank, bytes) and len(rank) == GENERATION_BYTES and _is_of(entry, election.rpartition("/")[0])):
        return None
    replaced = None
    match details:
        case {"replaces": clusters}:
            replaced = decode_cluster_ids(clusters)
        case {"gives_up": str(cluster_id)} if cluster_id:  # a form that only stored votes have
            replaced = (cluster_id,)
    return entry.author, (int.from_bytes(rank), replaced)


def _read_continuation(entry: Entry, election: str) -> Row | None:
    decision = Decision.decode(entry.content)
    return (entry.author, decision) if decision.continues and _is_of(entry, election.rpartition("/")[0]) else None


def read_node(entry: Entry, network_id: str) -> NodeEntry | None:
    """Return the description in a `peers` entry, even an expired one. None if it is malformed or of another cluster."""
    try:
        row = _read_node(entry, f"{network_id}/")
    except MALFORMED:
        return None
    return row[1] if row else None


def _read_node(entry: Entry, election: str) -> Row | None:
    content = entry.content
    if entry.key != str(entry.author) or content["network_id"] != election.rpartition("/")[0]:
        return None
    names = ("name", "kind", "incarnation", "serves", "node", "os", "arch", "version", "site", "twin", "origin")
    texts = {name: str(content.get(name, ""))[:MAX_NAME] for name in (*names, "maintenance", "replaces")}
    wish = content.get("wish")
    seal_key = content.get("seal_key")
    addresses = tuple(str(text)[:128] for text in (content.get("addresses") or ())[:8])
    if not isinstance(seal_key, bytes) or not is_exchange_key(seal_key):
        return None
    role = Role(wish) if wish else None
    fitness = Fitness.decode(content["fitness"]) if isinstance(content.get("fitness"), dict) else None
    if role is Role.WORKER and fitness is not None:
        role = None  # not from its configuration; see `Reconciler.introduce`
    node = NodeEntry(
        entry.author,
        wish=role,
        seal_key=seal_key,
        addresses=addresses,
        wants_kubeconfig=content.get("wants_kubeconfig") is True,
        twin_waits=content.get("twin_waits") is True,
        fitness=fitness,
        **texts,
    )
    return entry.author, node


def _read_report(entry: Entry, _: str) -> Row | None:
    if entry.key != str(entry.author):
        return None
    names = ("role", "engine", "phase", "message", "address")
    texts = {name: str(entry.content.get(name, ""))[:MAX_SENTENCE] for name in names}
    needed = entry.content.get("needed")
    is_valid = type(needed) is int and 0 < needed <= MAX_NEEDED
    lacks_pod_network = entry.content.get("lacks_pod_network") is True
    return entry.author, Report(**texts, needed=needed if is_valid else 0, lacks_pod_network=lacks_pod_network)


def _read_database_user(entry: Entry, _: str) -> Row | None:
    uses_database = entry.key == str(entry.author) and entry.content.get("external_datastore") is True
    return (entry.author, True) if uses_database else None


def _read_prepare(entry: Entry, election: str) -> Row | None:
    if not _is_of(entry, election):
        return None
    ballot = Ballot.decode(entry.content[0])
    return (entry.author, ballot) if ballot.peer == entry.author else None


def _read_register(entry: Entry, election: str) -> Row | None:
    return (entry.author, VoterRegister.decode(*entry.content)) if _is_of(entry, election) else None


def _read_proposal(entry: Entry, election: str) -> Row | None:
    if not _is_of(entry, election):
        return None
    ballot = Ballot.decode(entry.content[0])
    return (entry.author, (ballot, Decision.decode(entry.content[1]))) if ballot.peer == entry.author else None


def _read_claim(entry: Entry, election: str) -> Row | None:
    content = entry.content
    decision = Decision.decode(content)
    if not _is_of(entry, f"{election.rpartition('/')[0]}/{decision.generation}"):
        return None
    age = Age.decode(content["age"]) if "age" in content else None
    verdicts = decode_verdicts(content.get("verdicts", ()))
    return (decision.generation, entry.author), (decision, age, verdicts, content.get("never_ready") is True)


def _read_server(entry: Entry, _: str) -> Row | None:
    cluster_id = entry.key.partition("/")[0]
    if not _is_of(entry, cluster_id):
        return None
    port = int(entry.content.get("port", API_PORT))
    if not 0 < port < 1 << 16:
        return None
    endpoint = str(entry.content["endpoint"])[:255]
    node_ip = str(entry.content.get("node_ip", ""))[:255]
    pods = tuple(str(ip_network(str(each), strict=False)) for each in entry.content.get("pods", ())[:2])
    lacks_reserve = entry.content.get("lacks_reserve") is True
    server = ApiServer(
        entry.author, cluster_id, endpoint, port, node_ip=node_ip, pod_ranges=pods, lacks_reserve=lacks_reserve
    )
    return (cluster_id, entry.author), server


def _read_assignment(entry: Entry, election: str) -> Row | None:
    cluster_id = entry.key.partition("/")[0]
    generation = int(election.rpartition("/")[2])
    if not _is_of(entry, cluster_id) or entry.content.get("generation", generation) < generation:
        return None  # a generation that continues the cluster has its own list of masters
    ha, expelled = (tuple(PeerId(raw) for raw in entry.content.get(name, ())[:64]) for name in ("ha", "expelled"))
    return (cluster_id, entry.author), (ha, int(entry.content.get("epoch", 0)), expelled)


def _read_departure(entry: Entry, _: str) -> Row | None:
    cluster_id = entry.key.partition("/")[0]
    if not _is_of(entry, cluster_id):
        return None
    name = str(entry.content["node"])[:MAX_NAME]
    stopped = entry.content.get("stopped") is True
    return (cluster_id, entry.author), Departure(name, stopped, entry.content.get("stays") is True)


def _read_removal_status(entry: Entry, _: str) -> Row | None:
    cluster_id, leaver, author = entry.key.split("/")
    if author != str(entry.author):
        return None
    message = str(entry.content.get("message", ""))[:MAX_SENTENCE]
    secrets = tuple(map(str, entry.content["secrets"])) if "secrets" in entry.content else None
    status = RemovalStatus(entry.content["done"] is True, message, entry.content.get("stopped") is True, secrets)
    return (cluster_id, PeerId.parse(leaver), entry.author), status


def _read_override(entry: Entry, _: str) -> Row | None:
    peer = PeerId.parse(entry.key)
    role = Role(entry.content["role"])
    replacement = Replacement.decode(peer, entry.content) if "successor" in entry.content else None
    return peer, (role, entry.author, role is Role.NONE and entry.content.get("leave") is True, replacement)


READERS: Mapping[str, Callable[[Entry, str], Row | None]] = {
    buckets.GENERATIONS: _read_generation,
    buckets.CONTINUATIONS: _read_continuation,
    buckets.PEERS: _read_node,
    buckets.REPORTS: _read_report,
    buckets.MASTER_REPORTS: _read_database_user,
    buckets.PREPARES: _read_prepare,
    buckets.REGISTERS: _read_register,
    buckets.PROPOSALS: _read_proposal,
    buckets.DECISIONS: _read_claim,
    buckets.CLUSTERS: _read_server,
    buckets.ASSIGNMENTS: _read_assignment,
    buckets.ROLES: _read_override,
    buckets.DEPARTURES: _read_departure,
    buckets.FAREWELLS: _read_removal_status,
}
