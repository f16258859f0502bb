"""Detects a cloned disk by a fingerprint of the machine, saved in the file `machine` next to the node's identity.

The fingerprint is the machine ID (machine-id(5)) and the MAC addresses of the NICs. Neither is proof: a clone has the
machine ID of the original, a replaced NIC has a new MAC, and a container may get both new at each start. So a changed
fingerprint only triggers a search for a duplicate node on the network: see `agent/clone_detection.py`.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import socket
from dataclasses import dataclass
from pathlib import Path

from kairos_core.host.damaged_files import read_json
from kairos_core.host.files import write_whole
from kairos_core.host.lan_interfaces import has_lan_name

logger = logging.getLogger(__name__)

_FILE = "machine"
_NO_MAC = "00:00:00:00:00:00"


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """Identifies this machine. `system` is a hash of the machine ID, which stays private; `cards` are MAC addresses."""

    system: str
    cards: frozenset[str]

    @property
    def digest(self) -> str:
        """A 16-character hash of the fingerprint, which this node publishes in its `peers` ledger entry."""
        return hashlib.sha256(" ".join((self.system, *sorted(self.cards))).encode()).hexdigest()[:16]

    def is_like(self, other: Fingerprint) -> bool:
        """Return True if two fingerprints belong to the same machine.

        The machine IDs must be equal. If both fingerprints have MAC addresses, at least one address must match.
        """
        is_unknown = not self.cards or not other.cards
        return self.system == other.system and (is_unknown or bool(self.cards & other.cards))


def read_fingerprint(root: Path = Path("/")) -> Fingerprint:
    """Return the fingerprint of this machine."""
    cards = set()
    for path in (root / "sys/class/net").glob("*/address"):
        try:
            cards.add(path.read_text().strip() if has_lan_name(path.parent.name) else _NO_MAC)
        except OSError:  # the interface was just removed, or has no address
            continue
    system = hashlib.sha256(f"kairos machine {machine_id()}".encode()).hexdigest()[:32]
    return Fingerprint(system, frozenset(cards - {_NO_MAC, ""}))


class FingerprintFile:
    """Stores the fingerprint of the machine that owns this node's identity, so that a disk clone can be detected."""

    def __init__(self, state: Path, fingerprint: Fingerprint | None = None) -> None:
        """Compare this machine's fingerprint with the saved one. If none is saved (new identity, upgrade), save it."""
        self.fingerprint = fingerprint or read_fingerprint()
        self._file = state / _FILE
        recorded = self._read()
        self.is_elsewhere = recorded is not None and not recorded.is_like(self.fingerprint)
        """Whether the saved fingerprint differs: the identity is from another machine, or this one was changed."""
        self.is_at_home = recorded is not None and not self.is_elsewhere and bool(self.fingerprint.cards)
        """Whether this is certainly the machine that has saved the fingerprint. Its NIC may not be detected yet."""
        self._recorded = recorded
        if recorded is None:
            self.settle()

    def settle(self) -> None:
        """Save the fingerprint of this machine."""
        self.is_elsewhere = False
        if self._recorded is not None and self._recorded.is_like(self.fingerprint) and not self.fingerprint.cards:
            return  # the kernel has not detected a NIC yet, so keep the saved MAC addresses
        if self._recorded == self.fingerprint:
            return
        self._recorded = self.fingerprint
        content = json.dumps({"system": self.fingerprint.system, "cards": sorted(self.fingerprint.cards)})
        try:
            write_whole(self._file, content.encode())
        except OSError as error:
            logger.warning("cannot write %s: %s. The clone check will run again at the next start", self._file, error)

    def _read(self) -> Fingerprint | None:
        try:
            document = read_json(self._file)
            return Fingerprint(str(document["system"]), frozenset(map(str, document["cards"])))
        except OSError, ValueError, KeyError, TypeError:
            return None


def machine_id() -> str:
    """Return the machine ID (machine-id(5)), or a hash of the host name if there is none."""
    try:
        found = Path("/etc/machine-id").read_text().strip()
    except OSError:
        found = ""
    return found or hashlib.sha256(os.fsencode(socket.gethostname())).hexdigest()[:32]


def boot_id() -> str:
    """Return the first 8 characters of the kernel's boot_id, which changes at each boot (random(4))."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text()[:8]
    except OSError:
        return "0"
