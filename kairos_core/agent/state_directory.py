"""A node's state directory: its identity, its election state and its ledger.

identity             the Ed25519 seed, 32 bytes, 0600, created once
election-<cluster>   incarnation, promises, votes, intent; replaced atomically, with fsync, before it takes effect.
                     On the first master also the cluster's initial join tokens
voter-<cluster>      empty: marks that this machine took part in the election, to detect a lost election file
ledger/              the files of the ledger store
orders-<network>     the signed orders; see `trust.signed_orders`. They hold the current secret, encrypted
token-orders-<network>  those that the token has signed
operators-<network>  the operator keys that this machine has trusted, if `p2p.operator` has named one
roll-<network>       the known members; see `trust.known_members`
machine              the fingerprint of the machine with this identity; see `host.fingerprint`
leased-address       this machine's VPN address; see `runtime.leases`
holders-<network>    the VPN addresses of all machines that this node has seen; see `runtime.leases`
lan-address          the LAN address that Kubernetes uses; see `runtime.node_ip`
left                 unix seconds, and `revoked` if it was: this machine has left permanently; no other state remains
purging              empty: a purge has passed its checks and then failed, and the agent has not run since
failed-plugins       the plugins and providers without which the agent last started, one on each line
kairos-plugins/      a directory for each third-party plugin; see `state_files`
created-files        only with --state: further files that count as the agent's. It is no longer written

`host.damaged_files` adds second copies of some files, and the damaged files that it has set aside.
"""

from __future__ import annotations

import errno
import json
import logging
import os
import re
import secrets
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from kairos_core.agent import state_files
from kairos_core.cluster.durable_state import ClusterTokens, DurableState, Leaving
from kairos_core.cluster.election.paxos import Ballot, Ballots, Decision, Recovery, VoterRegister
from kairos_core.cluster.generations.age import Uptime
from kairos_core.cluster.generations.verdicts import decode_verdicts
from kairos_core.crypto.identity import Identity
from kairos_core.errors import ProtocolError, StoreError
from kairos_core.host.damaged_files import keep_copy, read_copy, read_intact, read_json
from kairos_core.host.files import write_whole
from kairos_core.ledger.entry import pack, unpack
from kairos_core.model import PeerId
from kairos_core.runtime.last_lease import LastLease
from kairos_core.settings import SecretStr
from kairos_core.system.files import is_present, lock, open_private
from kairos_core.system.trees import delete_trees, explain_failure

logger = logging.getLogger(__name__)

DEFAULT_STATE = state_files.DEFAULT_STATE
_LEFT = "left"  # this file exists after the machine has left the network
_LOCK = "lock"
_IDENTITY = ("machine", "identity")
_ELECTION = re.compile(r"election-.+\.json")


class StateDirectory:
    """One node's state directory, created with mode 0700 and locked against other agents."""

    def __init__(self, path: Path) -> None:
        """Create and lock the state directory. Raises StoreError if it cannot be created or written."""
        self.path = path
        try:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._lock = _lock(path)
        except OSError as error:
            raise StoreError(
                f"cannot create or write the state directory {path}: {error.strerror}. {_advice(error)}"
            ) from error

    def identity(self) -> Identity:
        """Return this machine's identity. Create one if it has none, or has lost both copies. Raises StoreError."""
        file = self.path / "identity"
        try:
            try:
                seed = read_intact(file, self._is_own_seed)
            except FileNotFoundError:
                for election in self._elections():  # first, so that a crash cannot give the votes to the new identity
                    election.forget_votes()
                seed = secrets.token_bytes(32)
                write_whole(file, seed)
        except OSError as error:
            raise StoreError(f"cannot read or write {file}: {error.strerror}. Check its owner and the disk") from error
        identity = Identity(seed)
        keep_copy(file, None if identity.is_guessable else seed)
        return identity

    def _is_own_seed(self, seed: bytes) -> bool:
        """Return False for a damaged identity file.

        A stored key may consist of NUL bytes. A machine that has its role or its address under such a key keeps it,
        because a new one would cost the cluster its master. The status then asks the administrator to replace it.
        """
        if len(seed) != 32:
            return False
        identity = Identity(seed)
        if not identity.is_guessable:
            return True
        if read_copy(self.path / "identity") is not None:
            return False
        has_address = LastLease(self.path, identity.peer_id).load() is not None
        return has_address or any(election.has_elected(identity.peer_id) for election in self._elections())

    def _elections(self) -> list[ElectionFile]:
        names = (marker.name.removeprefix("voter-") for marker in sorted(self.path.glob("voter-*")))
        return [self._election(name) for name in names if (self.path / f"election-{name}.json").is_file()]

    def _election(self, name: str) -> ElectionFile:
        return _election_file(self.path, name)

    def election(self, network: bytes, network_id: str) -> ElectionFile:
        """Return the file with the election state of one cluster. Each token and network id has its own election."""
        return self._election(f"{network.hex()[:8]}-{network_id}")

    def ledger_directory(self) -> Path:
        """Return the directory for the ledger store. Raises StoreError."""
        directory = self.path / "ledger"
        try:
            directory.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise StoreError(f"cannot create {directory}: {error.strerror}. {_advice(error)}") from error
        return directory

    def forget(self, *, is_revoked: bool = False) -> None:
        """Delete this node's identity and state, and create the `left` marker file, which prevents rejoining.

        After a crash, the next start deletes what remains, with `finish_leaving`. Raises StoreError.
        """
        try:
            if not has_left(self.path):
                why = " revoked" if is_revoked else ""
                write_whole(left_mark(self.path), f"{time.time():.0f}{why}\n".encode())
            self._clear()
        except OSError as error:
            raise StoreError(
                f"the machine has left its network, but cannot delete its state in {self.path}: "
                f"{explain_failure(error)}. Then run: kairos uninstall --purge"
            ) from error

    def renew(self) -> None:
        """Delete the state that was copied from another machine, so that the agent creates a new identity on restart.

        The old identity is deleted last, so after a crash the copy is detected again. Raises StoreError.
        """
        try:
            self._clear(keep=_IDENTITY)
            self._clear()
        except OSError as error:
            raise StoreError(
                f"cannot delete the state in {self.path}, which was copied from another machine: "
                f"{explain_failure(error)}. Then start the agent again"
            ) from error

    def _clear(self, keep: tuple[str, ...] = ()) -> None:
        """Delete the agent's files except `left`, the lock and `keep`. The identity goes last. Raises OSError."""
        files = [file for file in state_files.agent_files(self.path) if file.name not in (_LEFT, _LOCK, *keep)]
        delete_trees(sorted(files, key=lambda file: file.name in _IDENTITY), own_disks=files)
        state_files.remove_shared_directories(self.path)

    def cancel_purge(self) -> None:
        """Make the next purge check this machine again, although an earlier one has begun."""
        with suppress(OSError):  # the agent must start on a read-only disk too
            (self.path / state_files.PURGING).unlink()

    def release(self) -> None:
        """Unlock the state directory for other agents; do not use this object afterwards. Exiting also unlocks it."""
        os.close(self._lock)


def left_mark(path: Path) -> Path:
    """Return the path of the marker file which shows that this machine has left its network."""
    return path / _LEFT


def has_left(path: Path) -> bool:
    """Return True if the machine with this state directory has left its network permanently."""
    return is_present(path / _LEFT)


def finish_leaving(path: Path) -> None:
    """Delete what remains if `StateDirectory.forget` was interrupted. Raises StoreError."""
    if has_left(path) and any(is_present(path / name) for name in _IDENTITY):
        state = StateDirectory(path)
        try:
            state.forget()
        finally:
            state.release()


def come_back(path: Path) -> bool:
    """Remove the `left` marker file, so the machine can rejoin. Return True if it existed. Raises StoreError."""
    try:
        finish_leaving(path)
        (path / _LEFT).unlink()
    except FileNotFoundError:
        return False
    except OSError as error:
        raise StoreError(f"cannot remove {path / _LEFT}: {error.strerror}. {_advice(error)}") from error
    return True


def saved_elections(path: Path) -> dict[str, ElectionFile]:
    """Return the elections in which a machine has taken part, by `NETWORK-NETWORK_ID`. Raises OSError."""
    files = os.listdir(path)
    names = {file.removeprefix("voter-") for file in files if file.startswith("voter-")}
    names |= {file.removeprefix("election-").removesuffix(".json") for file in filter(_ELECTION.fullmatch, files)}
    return {name: _election_file(path, name) for name in sorted(names)}


def _election_file(path: Path, name: str) -> ElectionFile:
    return ElectionFile(path / f"election-{name}.json", path / f"voter-{name}")


class ElectionFile:
    """The file that stores this machine's votes and Paxos promises in one master election."""

    def __init__(self, file: Path, marker: Path) -> None:
        self._file = file
        self._marker = marker

    def load(self) -> DurableState:
        """Return the saved election state. On the agent's first start, return a new state with a random disk ID.

        If this machine took part before, but has neither the file nor a copy with its votes, the state requires voter
        recovery. Raises StoreError.
        """
        try:
            is_lost = is_present(self._marker) or is_present(self._file)
            try:
                durable = _decode(read_json(self._file))
                keep_copy(self._file, _lasting(durable))
            except FileNotFoundError:
                durable = self._begin(is_lost=is_lost)
            if not is_present(self._marker):  # after the file: a crash in between is a first start, not a loss
                write_whole(self._marker, b"")
            return durable
        except (ValueError, KeyError, TypeError, ProtocolError) as error:
            raise StoreError(
                f"{self._file} has content that this version of Kairos cannot read ({error}). If a newer version wrote "
                "it, install that version again: the file keeps this machine from voting twice in a master election. "
                "Otherwise remove only this file: the machine then recovers its votes from other nodes"
            ) from error
        except OSError as error:
            raise StoreError(f"cannot read {self._file}: {error.strerror}. Check its owner and the disk") from error

    def read(self) -> DurableState | None:
        """Return the saved state, or None if neither the file nor its copy can be read. Changes nothing on the disk."""
        for read in (Path.read_bytes, read_copy):
            with suppress(OSError, ValueError, KeyError, TypeError, ProtocolError):
                return _decode(json.loads(read(self._file) or b""))
        return None

    def _begin(self, *, is_lost: bool) -> DurableState:
        incarnation = secrets.token_hex(16)
        durable = DurableState.after_loss(incarnation) if is_lost else DurableState(incarnation)
        try:
            self.save(durable)
        except StoreError as error:
            if not is_lost:
                raise
            logger.warning("%s", error)  # the next start notices the loss again
        return durable

    def save(self, durable: DurableState) -> None:
        """Save the election state with fsync, so that it survives a power cut. Raises StoreError."""
        try:
            write_whole(self._file, _as_json(durable))
        except OSError as error:
            raise StoreError(
                f"cannot save {self._file}: {error.strerror}. Free some space, or check the disk"
            ) from error
        keep_copy(self._file, _lasting(durable))

    def has_elected(self, peer: PeerId) -> bool:
        """Return True if the saved result of the election names this peer as a master. Raises StoreError."""
        decision = self.load().ballots.decided
        return decision is not None and peer in (decision.init, *decision.ha)

    def forget_votes(self) -> None:
        """Keep a new identity from repeating the old one's votes, which would then count twice. Raises StoreError."""
        durable = self.load()
        if durable.ballots.register is not None:
            self.save(_without_votes(durable))


def _without_votes(durable: DurableState) -> DurableState:
    """Return the state of a node that has lost its votes, but still knows the election's result and its own disk."""
    if durable.ballots.decided is not None:
        return replace(durable, ballots=replace(durable.ballots, register=None))
    return replace(durable, ballots=Ballots(recovery=Recovery()), generation=0)


def _lasting(durable: DurableState) -> bytes | None:
    """Return the content of the file's second copy: what rarely changes, and what no other node can give back.

    The copy has no votes of an open election, because the disk that has damaged the file may have lost the last vote.
    """
    if durable.ballots.decided is not None:
        return _as_json(replace(durable, uptime=None))
    if durable.runs or durable.leaving:
        return _as_json(replace(_without_votes(durable), uptime=None))
    return None


def _as_json(durable: DurableState) -> bytes:
    return json.dumps(_encode(durable), indent=1).encode()


def _advice(error: OSError) -> str:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return "Free some space on its disk"
    return "Run as root, or set --state to a directory of yours"


def _lock(path: Path) -> int:
    """Lock the state directory, because two agents with the same identity would vote twice."""
    try:
        handle = open_private(path / _LOCK, os.O_RDWR | os.O_CREAT)
    except OSError as error:
        if error.errno != errno.EROFS or not is_present(path / _LOCK):
            raise
        handle = open_private(path / _LOCK, os.O_RDONLY)  # the agent must start, to report that its disk has failed
    try:
        lock(handle)
    except BlockingIOError:
        os.close(handle)
        raise StoreError(
            f"the state directory {path} is in use by another agent. Stop that agent, or choose another directory "
            "with --state"
        ) from None
    return handle


def _encode(durable: DurableState) -> dict[str, Any]:
    ballots = durable.ballots
    recovery = ballots.recovery
    tokens = durable.tokens
    uptime = durable.uptime
    barrier = recovery.barrier.encode().hex() if recovery and recovery.barrier else ""
    return {
        "incarnation": durable.incarnation,
        "intent": durable.intent,
        "tokens": [tokens.cluster_id, *map(_text, (tokens.masters, tokens.workers))] if tokens else None,
        "node_name": durable.node_name,
        "generation": durable.generation,
        "runs": durable.runs,
        "serves": durable.serves,
        "origin": durable.origin,
        "demoted": durable.is_demoted,
        "moving": durable.is_moving,
        "replaces": durable.replaces,
        "name": durable.name,
        "uptime": [uptime.cluster_id, uptime.seconds, uptime.created] if uptime else None,
        "verdicts": durable.verdicts,
        "used": durable.used,
        "never_ready": durable.never_ready,
        "past": list(durable.past),
        "leaving": durable.leaving.value,
        "max_round": ballots.max_round,
        "register": pack(ballots.register.encode()).hex() if ballots.register else None,
        "decided": pack(ballots.decided.encode()).hex() if ballots.decided else None,
        "recovery": [barrier, recovery.step] if recovery else None,
    }


def _text(secret: SecretStr | None) -> str:
    return secret.get_secret_value() if secret else ""


def _decode(document: Mapping[str, Any]) -> DurableState:
    register = document["register"]
    decided = document["decided"]
    recovery = document["recovery"]
    ballots = Ballots(
        register=VoterRegister.decode(*unpack(bytes.fromhex(register))) if register else None,
        max_round=int(document["max_round"]),
        decided=Decision.decode(unpack(bytes.fromhex(decided))) if decided else None,
        recovery=_decode_recovery(*recovery) if recovery else None,
    )
    return DurableState(
        incarnation=str(document["incarnation"]),
        ballots=ballots,
        intent=document["intent"],
        tokens=_decode_tokens(*tokens) if (tokens := document.get("tokens")) else None,
        node_name=document["node_name"],
        generation=int(document["generation"]),
        runs=document["runs"],
        serves=bool(document["serves"]),
        past=tuple(map(str, document["past"])),
        leaving=Leaving(document.get("leaving", "")),
        origin=str(document.get("origin", "")),
        is_demoted=bool(document.get("demoted")),
        is_moving=bool(document.get("moving")),
        replaces=str(document.get("replaces", "")),
        name=str(document.get("name", "")),
        uptime=_decode_uptime(*uptime) if (uptime := document.get("uptime")) else None,
        verdicts=decode_verdicts(document.get("verdicts", ())),
        used=str(document.get("used", "")),
        never_ready=str(document.get("never_ready", "")),
    )


def _decode_uptime(cluster_id: str, seconds: float, created: float | None) -> Uptime:
    return Uptime(cluster_id=cluster_id, seconds=float(seconds), created=None if created is None else float(created))


def _decode_tokens(cluster_id: str, masters: str, workers: str) -> ClusterTokens:
    return ClusterTokens(cluster_id, SecretStr(masters), SecretStr(workers) if workers else None)


def _decode_recovery(barrier: str, step: int) -> Recovery:
    return Recovery(Ballot.decode(bytes.fromhex(barrier)) if barrier else None, int(step))
