"""Runs the node's `Enrollment` state machine, saves the known members in a file, and reports both to the API."""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from kairos_core.errors import ProtocolError
from kairos_core.health.rotation_checks import examine_eras
from kairos_core.host.damaged_files import read_intact
from kairos_core.host.files import write_whole
from kairos_core.host.threads import finish_in_thread
from kairos_core.ledger.entry import Entry, pack, unpack
from kairos_core.model import Finding
from kairos_core.node.enrollment import Enrollment, TrustState
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.trust.enrollment import PendingMachine
from kairos_core.trust.secret_rotation import SecretRotation

logger = logging.getLogger(__name__)


class EnrollmentDriver:
    """Connects one node's `Enrollment` to its disk and its event loop."""

    def __init__(self, gate: Enrollment, driver: GossipDriver, state: Path) -> None:
        self._enrollment = gate
        self._rotation = gate.holder
        self._driver = driver
        self._file = _members_file(gate.holder, state)

    async def run(self) -> None:
        """Run the enrollment timers until cancelled."""
        while True:
            await self._driver.until(self._enrollment.next_timer)
            self._driver.tick()
            self._enrollment.handle_timer()
            if (members := self._driver.flush().roll) is not None:
                await self._save(members)

    @property
    def waiting(self) -> Finding | None:
        """The reason why this machine is pending approval or locked out; None for a member."""
        return self._enrollment.waiting

    def examine(self) -> tuple[Finding, ...]:
        """Return the findings about the network's secret and about machines pending approval."""
        return () if self._rotation.is_waiting else tuple(examine_eras(self._rotation, self._pending_machines()))

    def has_other_key(self, introduction: Entry, *, is_alive: bool) -> bool:
        """Return True if the author of a `peers` entry with a proof trusts another operator key."""
        return self._rotation.has_other_key(introduction, is_alive=is_alive)

    def describe(self) -> Mapping[str, Any]:
        """Return the answer to `GET /api/v1/members`."""
        members = self._enrollment.roll.members(self._driver.gossip.membership.alive_peers)
        return {
            "me": str(self._driver.me),
            "eras": list(self._rotation.eras),
            "is_waiting": self._rotation.is_waiting,
            "is_introduced": self._driver.introduced.is_set(),
            "needs_approval": self._rotation.needs_approval,
            "members": [asdict(each) | {"peer": str(each.peer)} for each in members],
            "visitors": [
                {"peer": str(v.peer), "name": v.name, "address": str(v.address)} for v in self._pending_machines()
            ],
        }

    def _pending_machines(self) -> list[PendingMachine]:
        settled = self._rotation.lineage.recipients | self._rotation.book.revoked
        settled |= self._driver.gossip.membership.alive_peers | {self._driver.me}
        return [each for each in self._enrollment.door.visitors(time.monotonic()) if each.peer not in settled]

    async def _save(self, members: Mapping[str, Any]) -> None:
        try:
            await finish_in_thread(write_whole, self._file, pack(members))
        except (OSError, ValueError) as error:
            logger.error("cannot save the list of known members: %s", error)
        else:
            self._driver.tick()
            self._enrollment.roll_saved()
            self._driver.flush()


def load_trust_state(holder: SecretRotation, state: Path) -> TrustState:
    """Build a node's `TrustState` from its network secrets and the known members saved in the state directory."""
    file = _members_file(holder, state)
    try:
        return TrustState(holder, unpack(read_intact(file, _is_packed)))
    except FileNotFoundError:
        return TrustState(holder)
    except OSError, ProtocolError:
        logger.error(
            "the list of known members in %s cannot be read and will be recreated; other nodes have the same list", file
        )
        return TrustState(holder)


def _is_packed(content: bytes) -> bool:
    try:
        unpack(content)
    except ProtocolError:
        return False
    return not content.endswith(bytes(12))  # NUL bytes are valid within a string, and as numbers


def _members_file(holder: SecretRotation, state: Path) -> Path:
    return state / f"roll-{holder.book.network.hex()[:8]}"
