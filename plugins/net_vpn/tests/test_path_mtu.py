"""The path MTU search, against a simulated path."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.peers.path_mtu import (
    MAX_PATH_MTU,
    MIN_PATH_MTU,
    MIN_SEARCH_INTERVAL,
    PRECISION,
    PROBE_TIMEOUT,
    RAISE_INTERVAL,
    PathMtuSearch,
)


def search_on(
    carries: Callable[[int], bool], search: PathMtuSearch | None = None, now: float = 0.0
) -> tuple[PathMtuSearch, float, int]:
    """Run a search to its end; return it, the seconds it took, and the bytes it sent."""
    search = search or PathMtuSearch()
    began, sent = now, 0
    search.start(now)
    while search.due <= now:
        sizes = search.sizes_to_probe(now)
        sent += sum(sizes)
        for size in sizes:
            if carries(size):
                search.acknowledge(size)
        if sizes:
            now = search.due
    return search, now - began, sent


@given(st.integers(MIN_PATH_MTU, MAX_PATH_MTU))
def test_the_path_mtu_is_found_and_never_overestimated(mtu: int) -> None:
    search, seconds, sent = search_on(lambda size: size <= mtu)
    assert search.found is not None
    assert mtu - mtu // PRECISION <= search.found <= mtu
    assert seconds <= 10 * PROBE_TIMEOUT
    assert sent < 400_000


@pytest.mark.parametrize("mtu", [1280, 1400, 1420, 1500, 9000])
def test_common_path_mtus_are_found_exactly(mtu: int) -> None:
    search, seconds, sent = search_on(lambda size: size <= mtu)
    assert search.found == mtu
    if mtu in (1500, 9000):
        assert seconds <= 2 * PROBE_TIMEOUT
        assert sent < 50_000


def test_one_lost_probe_of_each_size_does_not_change_the_path_mtu() -> None:
    seen: set[int] = set()

    def carries(size: int) -> bool:
        if size > 1492 or size in seen:
            return size <= 1492
        seen.add(size)
        return False

    assert search_on(carries)[0].found == 1492


def test_a_dead_path_keeps_its_last_known_mtu() -> None:
    search, _, _ = search_on(lambda size: size <= 1400)
    search, _, _ = search_on(lambda size: False, search, now=100.0)
    assert search.found == 1400
    assert search.due == pytest.approx(100 + 2 * PROBE_TIMEOUT + MIN_SEARCH_INTERVAL)


def test_the_next_mtu_search_detects_a_changed_path_mtu() -> None:
    search, _, _ = search_on(lambda size: size <= 1500)
    search, _, _ = search_on(lambda size: size <= 1400, search, now=100.0)
    assert search.found == 1400
    search, _, _ = search_on(lambda size: True, search, now=200.0)
    assert search.found == MAX_PATH_MTU


def test_an_mtu_search_does_not_restart_within_ten_seconds() -> None:
    search = PathMtuSearch()
    search.start(0.0)
    search.sizes_to_probe(0.0)
    due = search.due
    search.start(MIN_SEARCH_INTERVAL - 1)
    assert search.due == due


def test_the_path_mtu_is_searched_again_after_ten_minutes() -> None:
    search, seconds, _ = search_on(lambda size: size <= 1500)
    assert search.due == seconds + RAISE_INTERVAL
    assert search.sizes_to_probe(search.due)


def test_a_change_of_path_resets_the_mtu_search() -> None:
    search, _, _ = search_on(lambda size: size <= 1400)
    search.forget()
    assert search.found is None
    assert search.is_idle


def routine_search(search: PathMtuSearch, mtu: int) -> list[int]:
    """Run the search that is due next on a path of this MTU; return the probed sizes."""
    probed: list[int] = []
    while sizes := search.sizes_to_probe(search.due):
        probed += sizes
        for size in sizes:
            if size <= mtu:
                search.acknowledge(size)
    return probed


@given(st.integers(MIN_PATH_MTU, MAX_PATH_MTU))
def test_a_routine_search_confirms_an_unchanged_mtu_with_three_probes(mtu: int) -> None:
    search, _, _ = search_on(lambda size: size <= mtu)
    found = search.found
    assert 1 <= len(routine_search(search, mtu)) <= 3
    search.stop()
    search.resume(10_000.0)
    assert 1 <= len(routine_search(search, mtu)) <= 3
    assert search.found == found


@given(st.integers(MIN_PATH_MTU, MAX_PATH_MTU), st.integers(MIN_PATH_MTU, MAX_PATH_MTU))
def test_a_routine_search_finds_a_changed_mtu(before: int, after: int) -> None:
    search, _, _ = search_on(lambda size: size <= before)
    routine_search(search, after)
    assert search.found is not None
    assert after - after // PRECISION <= search.found <= after
