"""Detection of unresponsive peers, and counting of recent drops."""

from __future__ import annotations

from kairos_net_vpn.dataplane.messages import PeerStats, Stats
from kairos_net_vpn.members.statistics import IDLE_AFTER, DeadPeerDetection, RecentDrops

KEY = bytes(32)


def silence(*looks: tuple[float, int, int]) -> float | None:
    """Return for how long a peer is silent after these samples: (time, bytes sent, bytes received)."""
    detection = DeadPeerDetection()
    for now, sent, received in looks:
        detection.note(Stats((PeerStats(KEY, None, None, sent, received),), {}), now)
    return detection.unanswered(looks[-1][0]).get(KEY)


def test_an_idle_peer_is_not_reported_as_unresponsive() -> None:
    assert silence((0, 500, 500), (5, 500, 500), (600, 500, 500)) is None


def test_unresponsive_time_is_counted_from_the_first_unanswered_packet() -> None:
    assert silence((0, 500, 500), (5, 648, 500), (10, 648, 500), (15, 796, 500)) == 10
    assert silence((0, 500, 500), (5, 648, 500), (10, 796, 592)) is None, "it has answered"


def test_an_unresponsive_peer_becomes_idle_when_nothing_more_is_sent_to_it() -> None:
    asked = (0, 500, 500), (5, 648, 500)
    assert silence(*asked, (5 + IDLE_AFTER - 1, 648, 500)) == IDLE_AFTER - 1
    assert silence(*asked, (5 + IDLE_AFTER, 648, 500)) is None


def test_only_drops_within_the_time_window_are_counted() -> None:
    drops = RecentDrops(60.0)
    assert not drops.counted()
    for now, count in ((0, 100), (30, 110), (61, 115)):
        drops.note(Stats((), {"unseal": count}), now)
    assert drops.counted() == {"unseal": 5}
