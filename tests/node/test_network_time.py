import pytest

from kairos_core.model import PeerId
from kairos_core.node.network_time import LAST_RECHECK, MAX_CLOCKS, MORE_CLOCKS, TOLERANCE, NetworkTime

DAY = 86_400.0
NOW = 1_800_000_000.0


class Clocks:
    """Our own two clocks, set by hand."""

    def __init__(self, wall: float) -> None:
        self.wall, self.steady = wall, 100.0
        self._time = NetworkTime()

    @property
    def time(self) -> NetworkTime:
        self._time.read(self.wall, self.steady)
        return self._time

    def hear(self, *walls: float) -> bool:
        """Record the clocks of peers 1, 2 …; return True if the last one changed the network time."""
        return [self.time.heard(PeerId(bytes([n]) * 32), int(wall * 1000)) for n, wall in enumerate(walls, 1)][-1]


@pytest.mark.parametrize(
    ("own", "others", "expected"),
    [
        (NOW, (), NOW),
        (NOW, (NOW + TOLERANCE - 1,), NOW),
        (NOW, (NOW + DAY, NOW), NOW),
        (NOW + DAY, (NOW, NOW), NOW),
        (0.0, (NOW, NOW), NOW),
        (0.0, (NOW,), NOW),  # of two the later wins,
        (NOW, (0.0,), NOW),  # on both nodes
        (NOW + 500, (NOW, NOW + DAY), NOW + 500),
    ],
)
def test_network_time_is_the_upper_median_of_all_clocks(own: float, others: tuple[float, ...], expected: float) -> None:
    clocks = Clocks(own)
    if others:
        clocks.hear(*others)
    assert clocks.time.unix_now == pytest.approx(expected)


def test_a_node_reports_its_uncorrected_local_time_to_peers() -> None:
    clocks = Clocks(NOW - DAY)
    clocks.hear(NOW, NOW)
    assert clocks.time.own_ms() == int((NOW - DAY) * 1000)


def test_a_corrected_local_clock_is_used_immediately() -> None:
    clocks = Clocks(NOW - DAY)
    assert clocks.hear(NOW, NOW) is False, "the first changed it already"
    assert clocks.time.warning is not None
    clocks.wall += DAY
    assert clocks.time.unix_now == NOW
    assert clocks.time.warning is None


def test_network_time_advances_with_the_monotonic_clock() -> None:
    clocks = Clocks(NOW - DAY)
    clocks.hear(NOW, NOW)
    clocks.wall += 50
    clocks.steady += 50
    assert clocks.time.unix_now == pytest.approx(NOW + 50)


@pytest.mark.parametrize(("off", "said"), [(-DAY, "1 day behind"), (3600 + 120, "1 h 2 min ahead of")])
def test_the_clock_warning_gives_the_offset_and_the_fix(off: float, said: str) -> None:
    clocks = Clocks(NOW + off)
    clocks.hear(NOW, NOW)
    assert said in (clocks.time.warning or "")
    assert "timedatectl" in (clocks.time.warning or "")


def test_the_number_of_remembered_clocks_is_bounded() -> None:
    clocks = Clocks(NOW)
    for number in range(2 * MAX_CLOCKS):
        clocks.time.heard(PeerId(number.to_bytes(32)), int(NOW * 1000))
    assert len(clocks.time._heard) == MAX_CLOCKS


def peers(count: int) -> list[PeerId]:
    return [PeerId(number.to_bytes(32)) for number in range(1, count + 1)]


def test_no_additional_peer_clocks_are_queried_while_all_agree() -> None:
    clocks = Clocks(NOW)
    assert list(clocks.time.unheard(peers(5))) == []
    clocks.time.heard(peers(1)[0], int((NOW + TOLERANCE - 1) * 1000))
    assert list(clocks.time.unheard(peers(5))) == []


def test_more_peer_clocks_are_queried_when_one_disagrees() -> None:
    clocks = Clocks(NOW)
    for peer, wall in zip(peers(2), (NOW, NOW + DAY), strict=True):
        clocks.time.heard(peer, int(wall * 1000))
    assert list(clocks.time.unheard(peers(5))) == peers(5)[2:]


def test_the_number_of_queried_clocks_is_bounded() -> None:
    clocks = Clocks(NOW - DAY)
    everybody = peers(3 * MORE_CLOCKS)
    clocks.time.heard(everybody[0], int(NOW * 1000))
    assert list(clocks.time.unheard(everybody)) == everybody[1:MORE_CLOCKS]
    for peer in everybody[:MORE_CLOCKS]:
        clocks.time.heard(peer, int(NOW * 1000))
    assert list(clocks.time.unheard(everybody)) == []


def test_all_peer_clocks_are_queried_again_after_the_local_clock_jumps() -> None:
    clocks = Clocks(NOW - DAY)
    for peer in peers(2):
        clocks.time.heard(peer, int(clocks.wall * 1000))
    assert not clocks.time.take_jump()
    clocks.wall = NOW
    assert [clocks.time.take_jump() for _ in range(2)] == [True, False]
    assert clocks.time.unix_now == NOW - DAY, "one clock that jumps is still outvoted"
    assert list(clocks.time.unheard(peers(2))) == peers(2)
    for peer in peers(2):
        clocks.time.heard(peer, int(NOW * 1000))
    assert (clocks.time.unix_now, list(clocks.time.unheard(peers(2)))) == (NOW, [])


@pytest.mark.parametrize(("own", "expected"), [(NOW, []), (NOW + DAY, [0, 1, 2, 4, 8, 16, 32, 64, 124])])
def test_a_node_with_a_wrong_clock_rechecks_the_time_with_backoff(own: float, expected: list[int]) -> None:
    clocks, minutes = Clocks(own), []
    clocks.hear(NOW, NOW)
    for minute in range(int(3 * LAST_RECHECK / 60)):
        minutes += [minute] * clocks.time.recheck()
        clocks.wall += 60
        clocks.steady += 60
    assert minutes == expected


@pytest.mark.parametrize(("absent", "used"), [(NOW - DAY, NOW), (NOW + DAY, NOW + DAY)])
def test_clocks_of_offline_peers_affect_network_time_only_if_they_are_ahead(absent: float, used: float) -> None:
    clocks, (live, *others) = Clocks(NOW), peers(4)
    for peer in others:
        clocks.time.heard(peer, int(absent * 1000))
    clocks.time.heard(live, int(NOW * 1000), {live})
    assert clocks.time.unix_now == used


def test_count_agreeing_counts_only_peers_whose_known_clock_matches_ours() -> None:
    clocks, peers = Clocks(NOW), [PeerId(bytes([n]) * 32) for n in range(1, 5)]
    assert clocks.time.count_agreeing(peers) == 0
    clocks.hear(NOW, NOW + 1, NOW - DAY)
    assert (clocks.time.count_agreeing(peers), clocks.time.count_agreeing(peers[1:])) == (2, 1)
