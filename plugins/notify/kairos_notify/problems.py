"""Says which findings are worth a message, how long they must last, and which of them a lost machine causes. No I/O."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from kairos_sdk.text import clean

OFFLINE = "machine-offline"
NOT_READY = "machine-not-ready"
CUT_OFF = "cut-off"
MORE = "more-problems"
FAILING = "notify-failing"

MINUTE = 60.0

OPEN_AFTER = 2 * MINUTE
"""Seconds for which a problem must last. A reboot usually takes less."""

_DELAYS = {
    "kubernetes-failed": 5 * MINUTE,
    "more-kubernetes-failed": 5 * MINUTE,
    "rollout-halted": 5 * MINUTE,
    "backup-too-old": 10 * MINUTE,
    "backup-failing": 10 * MINUTE,
    NOT_READY: 15 * MINUTE,
    FAILING: 15 * MINUTE,
    "certificates-expiring": 60 * MINUTE,
    "ca-expiring": 60 * MINUTE,
}
"""The longer delays of the rules for Prometheus, in alerts.yml."""

_VOLUME_DELAY = 15 * MINUTE

_NOTES = frozenset(("backup-failing", "ca-expiring", "volume-backup-failed"))
"""Findings that are sent even as a note. All others must be wrong."""

_FROM_THE_STATUS = frozenset(("first-master-offline", "masters-offline"))
"""Findings that only repeat that a machine does not answer."""

_NAMED_BY_OTHERS = frozenset(("kubernetes-failed", "arguments-rejected"))
"""Findings whose message has the machine's name only if another machine reports them."""

_OF_ONE_MACHINE = frozenset(
    """
    api-balancer-failed backup-no-room certificate-renewal-failed check-failed clock-skew discovery-failed
    disk-few-inodes disk-nearly-full election-state-lost entry-not-published exit-bypassed exit-not-offered
    exit-not-routed exit-unusable fenced-off guests-blocked job-failed kernel-change-failed kernel-state-contested
    ledger-damaged ledger-not-saved mtu-too-small names-not-published network-failed network-overlap nftables-failed
    no-net-admin no-service-route node-ip-missing old-control-plane old-data-not-encrypted orders-not-saved
    plugins-broken pods-not-routed pods-unreachable registry-failed relay-unreachable restart-waiting
    rollout-state-not-saved route-taken state-not-saved tun-denied tun-missing volumes-not-private vpn-crashing
    vpn-down vpn-hides-route vpn-hung vpn-overlaps-lan vpn-overlaps-route vpn-peers-unreachable wireguard-missing
    """.split()  # noqa: SIM905 - a list would take 50 lines
)
"""Findings that are separate problems on each machine. A code that is missing here is still reported, but the same
finding on several senders then counts as one problem."""

_INDEPENDENT = frozenset(
    """
    backup-offsite-damaged backup-offsite-former-key ca-expiring certificates-expiring clock-skew disk-few-inodes
    disk-nearly-full etcd-full https-ca-expiring ledger-not-saved notify-failing orders-not-saved rollout-halted
    state-not-saved
    """.split()  # noqa: SIM905 - as above
)
"""Findings that neither a lost machine nor maintenance explains."""

_LATE_EFFECTS = frozenset(
    ("backup-no-copy", "backup-too-old", "volume-backup-late", "volume-copy-failed", "volume-one-copy")
)
"""Findings that a lost machine can cause hours after its loss."""

MAX_SUBJECT = 200
MAX_MESSAGE = 400
MAX_REMEDY = 600
"""Bytes of a problem's texts, so that a machine's problems fit into a ledger entry."""

_CODE = re.compile(r"[a-z0-9-]{1,64}")

Key = tuple[str, str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """A finding that is worth a message. `peer` and `machine` are empty if it concerns the whole cluster."""

    code: str
    subject: str = ""
    peer: str = ""
    machine: str = ""
    message: str = ""
    remedy: str = ""

    @property
    def key(self) -> Key:
        """The identity of the problem. Its texts may change while it lasts."""
        return self.code, self.subject, self.peer

    @property
    def digest(self) -> str:
        """A short hash of the code and the subject."""
        return hashlib.sha256(f"{self.code} {self.subject}".encode()).hexdigest()[:8]

    @property
    def delay(self) -> float:
        """The seconds for which it must last before it is sent."""
        if self.code.startswith("volume-"):
            return _VOLUME_DELAY
        return _DELAYS.get(self.code, OPEN_AFTER)

    @property
    def is_loss(self) -> bool:
        """True if machines do not answer."""
        return self.code in (OFFLINE, CUT_OFF)

    @property
    def is_of_one_machine(self) -> bool:
        """True if the same finding on another machine is another problem."""
        return self.code in _OF_ONE_MACHINE

    @property
    def may_be_effect(self) -> bool:
        """True if the loss of a machine, or maintenance, can cause it."""
        return not self.is_loss and self.code not in _INDEPENDENT

    @property
    def may_be_late_effect(self) -> bool:
        """True if a machine that was lost long ago can cause it."""
        return self.code in _LATE_EFFECTS


def shortened(value: object, limit: int) -> str:
    """Return a peer's text as one printable line of at most `limit` bytes."""
    encoded = clean(value, limit + 1).encode()
    if len(encoded) <= limit:
        return encoded.decode()
    return encoded[: limit - 3].decode(errors="ignore") + "..."


def read_problem(code: object, subject: object, message: object, remedy: object) -> Problem:
    """Return a problem with valid and bounded texts."""
    return Problem(
        code=code if isinstance(code, str) and _CODE.fullmatch(code) else "unknown",
        subject=shortened(subject, MAX_SUBJECT),
        message=shortened(message, MAX_MESSAGE),
        remedy=shortened(remedy, MAX_REMEDY),
    )


def problem_of(finding: Mapping[str, Any], machine: str) -> Problem | None:
    """Return the problem for a finding of the doctor on `machine`, or None if it is not worth a message."""
    code = finding["code"]
    is_serious = finding["verdict"] == "wrong" or (finding["verdict"] == "note" and code in _NOTES)
    if not is_serious or code in _FROM_THE_STATUS:
        return None
    subject = finding["subject"]
    message = finding["message"]
    if not code:  # from an older plugin
        subject = subject or finding["check"]
    if code in _NAMED_BY_OTHERS and subject in ("", machine):
        subject = machine
        message = f"{machine}: {message}"
    return read_problem(code, subject, message, finding["remedy"])
