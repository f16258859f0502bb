"""The kinds of the problems that agents of 0.4.0 report with only a code. These tables never change. No I/O."""

from __future__ import annotations

from kairos_core.model import Cause, FindingKind

_DELAYS = {
    "kubernetes-failed": 300,
    "more-kubernetes-failed": 300,
    "rollout-halted": 300,
    "backup-too-old": 600,
    "backup-failing": 600,
    "notify-failing": 900,
    "certificates-expiring": 3600,
    "ca-expiring": 3600,
}

_NOTES = frozenset(("backup-failing", "ca-expiring", "volume-backup-failed"))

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

_INDEPENDENT = frozenset(
    """
    backup-offsite-damaged backup-offsite-former-key ca-expiring certificates-expiring clock-skew disk-few-inodes
    disk-nearly-full etcd-full https-ca-expiring ledger-not-saved notify-failing orders-not-saved rollout-halted
    state-not-saved
    """.split()  # noqa: SIM905 - as above
)


def kind_of(code: str) -> FindingKind:
    """Return the kind that a code has in 0.4.0."""
    return FindingKind(
        code,
        delay=900 if code.startswith("volume-") else _DELAYS.get(code, 120),
        cause=Cause.NONE if code in _INDEPENDENT else Cause.DISRUPTION,
        is_per_machine=code in _OF_ONE_MACHINE,
        notifies_as_note=code in _NOTES,
    )
