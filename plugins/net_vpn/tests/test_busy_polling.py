"""Busy polling: when it polls, for how long, and that it stays within its budget."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.dataplane.busy_polling import (
    MAX_BUDGET,
    MAX_SINGLE_WORK,
    MIN_YIELD_TIME,
    REPLY_POLL_TIME,
    REPLY_SHARE,
    STREAM_POLL_TIME,
    STREAM_SHARE,
    STREAM_TIMEOUT,
    BusyPoll,
    Events,
)

TUN, UDP = 4, 5
LOOK = 1e-6
WORK = 10e-6


@dataclass
class World:
    """Simulated events, with a clock that only polling, sleeping and working advance."""

    inbound: list[tuple[float, int]] = field(default_factory=list)
    now: float = 100.0
    looked: float = 0.0
    """Seconds spent in non-blocking polls."""
    slept: int = 0
    gave_way: int = 0
    others: float = 0.0
    """Seconds for which another process runs when the CPU is yielded."""

    def poll(self, timeout: float) -> Events:
        if timeout == 0:
            self.now += LOOK
            self.looked += LOOK
        else:
            self.slept += 1
            until = self.now + timeout / 1000 if timeout > 0 else 1e9
            self.now = min(self.inbound[0][0] if self.inbound else 1e9, until)
        found = [(source, 1) for at, source in self.inbound if at <= self.now]
        self.inbound = [each for each in self.inbound if each[0] > self.now]
        return found

    def yield_processor(self) -> None:
        self.gave_way += 1
        self.now += self.others

    def polling(self) -> BusyPoll:
        return BusyPoll(self.poll, lambda: self.now, self.yield_processor)


def in_(world: World, seconds: float, source: int) -> None:
    world.inbound.append((world.now + seconds, source))


def test_a_quick_reply_is_received_by_polling_without_sleeping() -> None:
    world = World()
    polling = world.polling()
    in_(world, 1.0, TUN)
    assert polling.wait(-1) == [(TUN, 1)]
    assert world.slept == 1
    world.now += WORK
    in_(world, REPLY_POLL_TIME / 2, UDP)
    assert polling.wait(-1) == [(UDP, 1)]
    assert world.slept == 1
    assert world.gave_way > 10


def test_busy_polling_receives_the_next_datagrams_of_an_inbound_stream() -> None:
    world = World()
    polling = world.polling()
    for _ in range(1000):
        world.now += WORK
        in_(world, STREAM_POLL_TIME / 2, UDP)
        assert polling.wait_inbound() == [(UDP, 1)]
    assert world.slept == 0
    assert world.gave_way > 10_000


def test_an_already_queued_datagram_is_found_with_a_single_poll() -> None:
    world = World()
    polling = world.polling()
    in_(world, 0.0, UDP)
    assert polling.wait_inbound() == [(UDP, 1)]
    assert (world.looked, world.gave_way) == (LOOK, 0)


def test_busy_polling_stops_when_another_process_needs_the_cpu() -> None:
    world = World(others=1.1 * MIN_YIELD_TIME)
    polling = world.polling()
    in_(world, STREAM_POLL_TIME / 2, UDP)
    assert polling.wait_inbound() == [(UDP, 1)]
    assert (world.slept, world.gave_way) == (1, 1)


def test_busy_polling_for_a_slow_stream_stays_within_its_time_budget() -> None:
    world = World()
    polling = world.polling()
    began, parts = world.now, 10_000
    for _ in range(parts):
        world.now += WORK
        in_(world, 5 * STREAM_POLL_TIME, UDP)
        assert polling.wait_inbound() == [(UDP, 1)]
    assert world.looked <= MAX_BUDGET + STREAM_SHARE * (world.now - began) + 2 * LOOK * parts
    in_(world, STREAM_POLL_TIME / 2, UDP)
    slept = world.slept
    for _ in range(100):  # the stream speeds up, which must be detected within 100 datagrams
        polling.wait_inbound()
        in_(world, STREAM_POLL_TIME / 2, UDP)
    assert world.slept - slept < 50


def test_busy_polling_stops_soon_after_an_inbound_stream_ends() -> None:
    world = World()
    before = world.now
    assert world.polling().wait_inbound() == []
    assert world.now - before <= STREAM_TIMEOUT / 1000 + STREAM_POLL_TIME + 3 * LOOK


def test_busy_polling_is_not_used_for_an_outbound_stream() -> None:
    world = World()
    polling = world.polling()
    in_(world, 1.0, TUN)
    polling.wait(-1)
    world.now += WORK
    in_(world, REPLY_POLL_TIME / 2, UDP)
    assert polling.wait_outbound() == [(UDP, 1)]
    assert (world.slept, world.looked) == (2, 0)


def test_busy_polling_for_a_reply_ends_after_its_time_limit() -> None:
    world = World()
    polling = world.polling()
    in_(world, 1.0, TUN)
    polling.wait(-1)
    in_(world, 2.0, UDP)
    assert polling.wait(-1) == [(UDP, 1)]
    assert world.slept == 2
    assert world.looked == pytest.approx(REPLY_POLL_TIME, rel=0.02)


def test_busy_polling_stops_when_the_callers_timeout_expires() -> None:
    world = World()
    polling = world.polling()
    in_(world, 1.0, TUN)
    polling.wait(-1)
    before = world.now
    assert polling.wait(REPLY_POLL_TIME / 3) == []
    assert world.now - before <= 2 * REPLY_POLL_TIME / 3 + 3 * LOOK
    assert polling.wait(0.0) == []


def test_busy_polling_is_not_used_while_no_packets_arrive() -> None:
    world = World()
    polling = world.polling()
    assert polling.wait(0.5) == []
    assert polling.wait(0.5) == []
    assert world.looked == 0


def test_busy_polling_is_not_used_between_rapid_packets_from_one_source() -> None:
    """Packets that arrive during a sleep are then handled together."""
    world = World()
    polling = world.polling()
    in_(world, 1.0, TUN)
    polling.wait(-1)
    in_(world, 20e-6, TUN)
    polling.wait(-1)
    looked = world.looked
    for _ in range(10):
        in_(world, 20e-6, TUN)
        assert polling.wait(-1) == [(TUN, 1)]
    assert world.looked == looked
    assert world.slept == 11


def test_busy_polling_is_skipped_when_the_data_plane_is_under_load() -> None:
    world = World()
    polling = world.polling()
    in_(world, 1.0, TUN)
    in_(world, 1.0, UDP)
    assert len(polling.wait(-1)) == 2
    in_(world, 1.0, UDP)
    polling.wait(-1)
    world.now += MAX_SINGLE_WORK
    in_(world, 1.0, TUN)
    polling.wait(-1)
    assert world.looked == 0


def test_busy_polling_receives_every_reply_in_a_series_of_slow_pings() -> None:
    world = World()
    polling = world.polling()
    for _ in range(20):
        in_(world, 10e-3, TUN)
        polling.wait(-1)
        world.now += WORK
        in_(world, REPLY_POLL_TIME / 2, UDP)
        slept = world.slept
        polling.wait(-1)
        assert world.slept == slept
        world.now += WORK


@given(
    st.lists(st.tuples(st.sampled_from([TUN, UDP]), st.floats(1e-6, 2e-3), st.floats(1e-6, 140e-6)), max_size=300),
)
def test_busy_polling_misses_no_event_and_respects_its_time_limit(
    steps: list[tuple[int, float, float]],
) -> None:
    world = World()
    polling = world.polling()
    began, worked, looks = world.now, 0.0, 0
    for source, gap, work in steps:
        in_(world, gap, source)
        assert polling.wait(-1) == [(source, 1)]
        looks += 1
        world.now += work
        worked += work
    spent = world.looked - LOOK * looks  # the first poll is free: sleeping would need one too
    assert spent <= MAX_BUDGET + REPLY_SHARE * (world.now - began) + worked + 2 * LOOK * looks
