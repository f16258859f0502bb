"""Reads what an agent has last known of its cluster from the state directory, for a command that cannot ask the agent.

The ledger is read as it was saved. Time is ignored, because entries expire only while their authors cannot renew them,
and a stopped agent receives no renewals. The agent may hang, and still hold its locks, so this module takes none.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from kairos_core.agent.assembly import operator_of
from kairos_core.agent.held_copy import CopyMark
from kairos_core.agent.state_directory import has_left, saved_elections
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.generations.ordered_state import OrderedStateReader
from kairos_core.cluster.removal import leave_requests
from kairos_core.cluster.removal.peer_filter import REMOVED, PeerFilter
from kairos_core.cluster.view import OrderedState, View
from kairos_core.cluster.view_builder import Electorate, ViewBuilder
from kairos_core.config import Config
from kairos_core.config.sections import P2P
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import Terms, parse_token
from kairos_core.errors import ProtocolError, StoreError
from kairos_core.gossip.join import addresses_of
from kairos_core.health.master_reports import MasterReport
from kairos_core.health.situation import Situation
from kairos_core.host.damaged_files import read_copy
from kairos_core.ledger.buckets import DECISIONS, MASTER_REPORTS, PEERS
from kairos_core.ledger.entry import Entry, decode_entry, is_authentic
from kairos_core.model import Address, PeerId
from kairos_core.registry.builtin_names import DEFAULT_OFFERS
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry
from kairos_core.runtime.signed_orders_driver import load_orders
from kairos_core.trust.signed_orders import REVOKE

_MEMORY = Path("/run")
"""Has room for a copy of the ledger even if the disk is full."""


@dataclass(frozen=True, slots=True)
class SavedCluster:
    """A cluster whose control plane is on this machine. Only this machine is alive in the `situation`."""

    situation: Situation
    addresses: Mapping[PeerId, Sequence[Address]]
    """Where the agents of the machines have listened. The first address of each is its own, and not its router's."""
    neighbours: frozenset[PeerId] = frozenset()
    """The machines with the same site and router as this one. The private address of any other may be anybody's."""


def served_clusters(state: Path, config: Config | None, plugins: PluginRegistry) -> list[SavedCluster]:
    """Return the cluster of which this machine was a master when its agent last saved its state, if there is one.

    That is the cluster in the configuration. If the agent has never run with it, each earlier one counts.
    Raises KairosError if the files cannot tell.
    """
    try:
        if not state.is_dir() or has_left(state) or CopyMark(state).exists():
            return []
        elections = saved_elections(state)
    except OSError as error:
        raise StoreError(f"{state} cannot be read: {error.strerror}") from error
    p2p = config.p2p if config else None
    configured = f"{_network_of(p2p).hex()[:8]}-{p2p.network_id}" if p2p else ""
    found = []
    for name in [configured] if configured in elections else elections:
        durable = elections[name].read()
        if durable is None or durable.served or _has_lost_its_votes(durable):
            reader = _Reader(state, config, plugins, is_configured=name == configured)
            found.append(reader.read(name.partition("-")[2], durable))
    return [each for each in found if each is not None]


def _has_lost_its_votes(durable: DurableState) -> bool:
    """Return True for a state that has replaced a lost file, and so says nothing about the data on the disk."""
    return durable.ballots.recovery is not None and durable.runs is None


def _network_of(p2p: P2P) -> bytes:
    return Keyring(parse_token(p2p.network_token.get_secret_value())).network


class _Reader:
    """Without `is_configured`, the network's token is unknown, so neither signatures nor signed orders can be read."""

    def __init__(self, state: Path, config: Config | None, plugins: PluginRegistry, *, is_configured: bool) -> None:
        self._state = state
        self._config = config
        self._plugins = plugins
        self._p2p = config.p2p if config and is_configured else None

    def read(self, network_id: str, durable: DurableState | None) -> SavedCluster | None:
        """Return None if the machine turns out to be no master. The ledger stands in for a lost election file."""
        if durable and durable.served and durable.ballots.decided is None:
            return None  # its roles are set by hand, or a new generation has replaced its cluster
        entries = [each for each in self._entries() if not each.is_deleted]
        peers = {each.author: each for each in entries if each.bucket == PEERS}
        me = next((peer for peer in self._identities() if peer in peers), None)
        if me is None:
            raise StoreError(f"the ledger or the identity in {self._state} is missing or damaged")
        builder = ViewBuilder(network_id)
        for entry in entries:
            builder.note(entry, stands=True)
        decision = (durable.ballots.decided if durable else None) or _last_claim(entries, me, network_id)
        if decision is None:
            return None
        electorate = Electorate(mandate=self._orders(network_id), cluster=decision, is_running=True)
        view = _without_removed(builder.view(me, frozenset(), None, decision.generation, electorate), decision)
        served = (durable.served if durable else "") or (view.nodes[me].serves if me in view.nodes else "")
        if served != decision.cluster_id:
            return None
        addresses = {peer: addresses_of(entry) for peer, entry in peers.items()}
        neighbours = frozenset(peer for peer, entry in peers.items() if _location(entry) == _location(peers[me]))
        situation = Situation(view, decision, deleted=_deleted_nodes(entries, me))
        return SavedCluster(situation, addresses, neighbours=neighbours)

    def _identities(self) -> Iterator[PeerId]:
        """Yield the peer ID in the identity file, and that in its second copy."""
        for read in (Path.read_bytes, read_copy):
            with suppress(OSError):
                if (seed := read(self._state / "identity")) and len(seed) == 32:
                    yield Identity(seed).peer_id

    def _entries(self) -> Iterator[Entry]:
        network = _network_of(self._p2p) if self._p2p else b""
        for raw in self._load_ledger():
            try:
                entry = decode_entry(raw, network)
                is_intact = not network or is_authentic(entry, network)
            except ProtocolError:
                is_intact = False
            if not is_intact:  # it may be the entry of the only other machine
                raise StoreError(f"the ledger in {self._state} has a damaged entry")
            yield entry

    def _load_ledger(self) -> list[bytes]:
        """Open a copy of the store, because a store locks its files, and moves damaged ones aside."""
        config = self._config
        wanted = config.p2p.plugins.store if config and config.p2p else None
        offer = self._plugins.choose(Kind.LEDGER_STORE, wanted, DEFAULT_OFFERS[Kind.LEDGER_STORE])
        if offer is None:
            raise StoreError("this machine has no ledger store")
        ledger = self._state / "ledger"
        try:
            with _temporary_directory() as work:
                copy = shutil.copytree(ledger, Path(work, "ledger"), ignore=shutil.ignore_patterns("*.damaged-*"))
                with closing(offer.create(config.settings if config else None, directory=copy)) as store:
                    return list(store.load())
        except OSError as error:
            raise StoreError(f"{ledger} cannot be read: {error.strerror or 'the disk has failed'}") from error
        except StoreError as error:  # its message is about the copy
            raise StoreError(f"the ledger in {self._state} is damaged, or from a newer Kairos") from error

    def _orders(self, network_id: str) -> OrderedState | None:
        if self._p2p is None or (operator := operator_of(self._p2p)) is None:
            return None
        token = parse_token(self._p2p.network_token.get_secret_value())
        book = load_orders(self._state, Keyring(token), operator, token.kairos or Terms()).book
        return OrderedStateReader(book, network_id).read()


def _temporary_directory() -> tempfile.TemporaryDirectory[str]:
    try:
        return tempfile.TemporaryDirectory(prefix="kairos-ledger-", dir=_MEMORY)
    except OSError:
        return tempfile.TemporaryDirectory(prefix="kairos-ledger-")


def _location(entry: Entry) -> tuple[object, object]:
    """Return the site and the router in a `peers` entry."""
    content = entry.content if isinstance(entry.content, dict) else {}
    return content.get("site"), content.get("router")


def _last_claim(entries: Iterable[Entry], me: PeerId, network_id: str) -> Decision | None:
    """Return the result of the election that this machine has published last."""
    claims = []
    for entry in entries:
        if entry.bucket == DECISIONS and entry.author == me and entry.key.startswith(f"{network_id}/"):
            with suppress(ValueError, TypeError, LookupError):
                claims.append(Decision.decode(entry.content))
    return max(claims, key=lambda each: each.generation, default=None)


def _deleted_nodes(entries: Iterable[Entry], me: PeerId) -> frozenset[PeerId]:
    """Return the machines whose Nodes this master has reported as deleted from Kubernetes."""
    own = (each.content for each in entries if each.bucket == MASTER_REPORTS and each.author == me)
    return MasterReport.decode(next(own, None)).deleted


def _without_removed(view: View, decision: Decision) -> View:
    """Hide the revoked and the removed machines, as the agent does."""
    screen = PeerFilter(view.me)
    screen.hide(REVOKE, view.revoked)
    screen.hide(REMOVED, leave_requests.to_hide(view, decision, ()))
    return screen.view(view)
