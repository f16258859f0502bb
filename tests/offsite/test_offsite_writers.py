"""The choice of the master that writes to a bucket."""

from kairos_core import Identity
from kairos_sdk.offsite.writers import back_position, choose_writer, front_position

A, B, C = MASTERS = sorted(Identity(bytes([number]) * 32).peer_id for number in range(3))


def new_queue():
    return {peer: {"setup": "one", "since": 1} for peer in MASTERS}


def attempts(entries, count, *, online=MASTERS, failing=()):
    """Return the masters that make the next attempts."""
    writers = []
    for _ in range(count):
        writer = choose_writer(entries, online)
        entries[writer]["position"] = front_position(entries, writer)
        if writer in failing:
            entries[writer]["position"] = back_position(entries, writer)
        writers.append(writer)
    return writers


def test_a_master_that_fails_hands_over_and_its_successor_stays():
    entries = new_queue()
    assert attempts(entries, 4, failing=[A]) == [A, B, B, B]
    assert attempts(entries, 2) == [B, B]


def test_the_masters_take_turns_while_the_bucket_is_down():
    entries = new_queue()
    assert attempts(entries, 7, failing=MASTERS) == [A, B, C, A, B, C, A]
    assert attempts(entries, 2) == [B, B]


def test_a_master_that_returns_does_not_displace_its_successor():
    entries = new_queue()
    assert attempts(entries, 1) == [A]
    assert attempts(entries, 1, online=[B, C]) == [B]
    assert attempts(entries, 2) == [B, B]


def test_the_only_online_master_keeps_trying_without_a_change_of_its_entry():
    entries = new_queue()
    attempts(entries, 1, online=[A], failing=[A])
    position = entries[A]["position"]
    assert attempts(entries, 3, online=[A], failing=[A]) == [A, A, A]
    assert entries[A]["position"] == position
    assert choose_writer(entries, []) is None


def test_after_a_partition_with_two_writers_one_remains():
    left = new_queue()
    right = new_queue()
    assert attempts(left, 1, online=[A]) + attempts(right, 1, online=[B, C]) == [A, B]
    assert attempts({**right, A: left[A]}, 3) == [A, A, A]


def test_only_masters_with_the_newest_settings_write():
    entries = {
        A: {"setup": "old", "since": 1, "position": -9},
        B: {"setup": "new", "since": 5, "position": "first"},
        C: {"setup": "new", "since": 9, "position": -(1 << 60)},
    }
    assert attempts(entries, 3, failing=[B, C]) == [B, C, B]
