"""Drives the pure node's gate, keeps its roll in a file, and describes both to the API."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from kairos_core.errors import ProtocolError
from kairos_core.health.rotation_checks import examine_eras
from kairos_core.host.files import write_whole
from kairos_core.ledger.entry import pack, unpack
from kairos_core.model import Finding
from kairos_core.node.enrollment import Enrollment, TrustState
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.trust.enrollment import PendingMachine
from kairos_core.trust.secret_rotation import SecretRotation

logger = logging.getLogger(__name__)


class EnrollmentDriver:
    """Connects the gate of one node to its disk and its event loop."""

    def __init__(self, gate: Enrollment, driver: GossipDriver, state: Path) -> None:
        self._gate, self._holder, self._driver = gate, gate.holder, driver
        self._file = _roll_file(gate.holder, state)

    async def run(self) -> None:
        """Run the timers of the gate until cancelled."""
        while True:
            await self._driver.until(self._gate.next_timer)
            self._driver.tick()
            self._gate.handle_timer()
            if (roll := self._driver.flush().roll) is not None:
                await self._save(roll)

    @property
    def waiting(self) -> Finding | None:
        """The reason why this machine is kept out; None for a member."""
        return self._gate.waiting

    def examine(self) -> tuple[Finding, ...]:
        """Return the findings on the secret and on machines at the door."""
        return () if self._holder.is_waiting else tuple(examine_eras(self._holder, self._visitors()))

    def describe(self) -> Mapping[str, Any]:
        """Return the answer to `GET /api/v1/members`."""
        members = self._gate.roll.members(self._driver.gossip.membership.alive_peers)
        return {
            "me": str(self._driver.me),
            "eras": list(self._holder.eras),
            "is_waiting": self._holder.is_waiting,
            "is_introduced": self._driver.introduced.is_set(),
            "needs_approval": self._holder.needs_approval,
            "members": [asdict(each) | {"peer": str(each.peer)} for each in members],
            "visitors": [{"peer": str(v.peer), "name": v.name, "address": str(v.address)} for v in self._visitors()],
        }

    def _visitors(self) -> list[PendingMachine]:
        settled = self._holder.lineage.recipients | self._holder.book.revoked
        settled |= self._driver.gossip.membership.alive_peers | {self._driver.me}
        return [each for each in self._gate.door.visitors(time.monotonic()) if each.peer not in settled]

    async def _save(self, roll: Mapping[str, Any]) -> None:
        try:
            await asyncio.to_thread(write_whole, self._file, pack(roll))
        except (OSError, ValueError) as error:
            logger.error("cannot keep the list of machines that are off: %s", error)
        else:
            self._driver.tick()
            self._gate.roll_saved()
            self._driver.flush()


def load_charter(holder: SecretRotation, state: Path) -> TrustState:
    """Read the saved roll of the node with this key holder."""
    file = _roll_file(holder, state)
    try:
        return TrustState(holder, unpack(file.read_bytes()))
    except FileNotFoundError:
        return TrustState(holder)
    except (OSError, ProtocolError):
        logger.error("%s cannot be read and is begun anew; other nodes have the same list", file)
        return TrustState(holder)


def _roll_file(holder: SecretRotation, state: Path) -> Path:
    return state / f"roll-{holder.book.network.hex()[:8]}"
