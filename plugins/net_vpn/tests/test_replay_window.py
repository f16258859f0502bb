"""The replay window, against a model that remembers everything."""

from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.records.replay_window import WINDOW_SIZE, ReplayWindow

near = st.lists(st.integers(0, 3 * WINDOW_SIZE), max_size=200)
jumps = st.lists(st.one_of(st.integers(0, 300), st.integers(0, (1 << 64) - 1)), max_size=200)


def run(counters: list[int]) -> None:
    window, seen, highest = ReplayWindow(), set[int](), -1
    for counter in counters:
        expected = counter not in seen and counter + WINDOW_SIZE > highest
        assert window.is_fresh(counter) == expected
        if expected:
            window.accept(counter)
            seen.add(counter)
            highest = max(highest, counter)


@given(near)
def test_the_replay_window_accepts_each_counter_once_in_any_order(counters: list[int]) -> None:
    run(counters)


@given(jumps)
def test_the_replay_window_is_correct_across_large_counter_jumps(counters: list[int]) -> None:
    run(counters)


@given(st.integers(0, 10 * WINDOW_SIZE), st.permutations(range(64)))
def test_slightly_reordered_counters_are_all_accepted(start: int, order: list[int]) -> None:
    window = ReplayWindow()
    for offset in order:
        assert window.is_fresh(start + offset)
        window.accept(start + offset)
    assert not any(window.is_fresh(start + offset) for offset in order)


def test_checking_whether_a_counter_is_fresh_does_not_mark_it_as_received() -> None:
    window = ReplayWindow()
    assert window.is_fresh(5)
    assert window.is_fresh(5)


def test_a_counter_jump_beyond_the_replay_window_clears_its_bitmap() -> None:
    for rings in (1, 2, 3):
        window = ReplayWindow()
        for counter in range(64):
            window.accept(counter)
        highest = rings * (WINDOW_SIZE + 64) + 63
        window.accept(highest)
        assert all(window.is_fresh(highest - behind) for behind in range(1, WINDOW_SIZE))


@given(st.lists(st.tuples(st.integers(0, 10_000), st.integers(1, 255)), max_size=20))
def test_accepting_counters_in_bulk_equals_accepting_them_one_by_one(spans: list[tuple[int, int]]) -> None:
    one, other = ReplayWindow(), ReplayWindow()
    for first, count in spans:
        one.accept_all(first, count)
        for counter in range(first, first + count):
            other.accept(counter)
        assert all(one.is_fresh(at) == other.is_fresh(at) for at in range(max(0, first - 300), first + count + 300))
