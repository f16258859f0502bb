"""The comparison of two years finds a leak, and accepts sizes that only come and go."""

from itertools import pairwise

import pytest

from kairos_testing.lifecycle.growth import LIMITS, SLACK, Gauge, grown, largest
from kairos_testing.lifecycle.years import DAY, LATER_YEAR, YEAR, calendar_of

BACKUPS = Gauge("node-01", "bytes", "/var/lib/kairos/backups")


def year(number, size_on):
    """Return six samples of a year, which counts from 1."""
    return [size_on((number - 1) * 365 + day) for day in range(60, 365, 60)]


def test_sizes_that_come_and_go_are_bounded():
    def size_on(day):
        return {BACKUPS: 1_000_000 + day % 365 * 1000 + day}

    assert grown(year(2, size_on), year(3, size_on)) == []


@pytest.mark.parametrize("unit", SLACK)
def test_a_steady_leak_is_found_in_every_unit(unit):
    def size_on(day):
        return {BACKUPS: 1_000_000, Gauge("node-02", unit, "Leak"): SLACK[unit] * day // 100}

    found = grown(year(2, size_on), year(3, size_on))
    assert f"the {unit} in Leak of node-02 have grown from {SLACK[unit] * 725 // 100} to " in "\n".join(found)
    assert "node-01" not in "\n".join(found)


def test_a_small_leak_is_not_hidden_by_a_large_neighbour():
    def size_on(day):
        return {BACKUPS: 10**9, Gauge("node-01", "bytes", "/var/log"): 100 * day}

    assert grown(year(2, size_on), year(3, size_on)) == [
        "the bytes in /var/log of node-01 have grown from 72500 to 109000"
    ]


def test_a_leak_that_uses_a_new_place_each_time_is_found_in_the_sum():
    def size_on(day):
        return {Gauge("node-01", "files", f"/tmp/{each}"): 1 for each in range(day // 30)}

    assert grown(year(2, size_on), year(3, size_on)) == ["the files of node-01 have grown from 24 to 36"]


def test_a_container_with_a_limit_is_compared_only_with_that():
    nonces = Gauge("node-01", "items", "Gossip._nonces")
    limit = LIMITS[nonces.place]
    assert grown([{nonces: 1}], [{nonces: limit}]) == []
    assert grown([{nonces: limit + 1}], [{nonces: limit + 1}]) == [
        f"the items in Gossip._nonces of node-01 are {limit + 1}, above {limit}"
    ]


def test_pruned_backups_do_not_hide_a_leak_in_the_sum_and_unpruned_ones_are_found():
    held = Gauge("node-01", "files", "/var/lib/kairos/volumes/holder/files")
    leak = {Gauge("node-01", "files", f"/tmp/{each}"): 1 for each in range(10)}
    assert grown([{held: 800}], [{held: 300, **leak}]) == ["the files of node-01 have grown from 0 to 10"]
    assert grown([{held: 800}], [{held: 1020}]) == [f"the files in {held.place} of node-01 have grown from 800 to 1020"]


def test_only_the_given_units_are_compared():
    assert grown([{BACKUPS: 1}], [{BACKUPS: 10**9}], ["tasks"]) == []


def test_the_table_shows_the_machine_that_has_most():
    sizes = {BACKUPS: 5, Gauge("node-01", "bytes", "/etc"): 3, Gauge("node-02", "bytes", "/etc"): 7}
    assert largest(sizes, "bytes") == 8


def test_the_calendar_leaves_kubernetes_alone_for_longer_than_its_certificates_last():
    calendar = calendar_of(3)
    ends = [sum(each.seconds for each in calendar[: at + 1]) for at in range(len(calendar))]
    restarting = {"upgrade-kubernetes", "upgrade-kairos", "replace"}
    restarts = [end for end, each in zip(ends, calendar, strict=True) if restarting & set(each.moves)]
    assert ends[-1] == 3 * YEAR
    assert max(later - earlier for earlier, later in pairwise(restarts)) == 420 * DAY
    assert not any({"upgrade-kairos", "replace"} & set(each.moves) for each in LATER_YEAR)
