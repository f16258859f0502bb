"""Counting and reporting packet loss, and adapting the group size to it."""

from kairos_net_vpn.records.loss import (
    INITIAL_LOSS,
    MAX_RETRANSMIT_CREDIT,
    MAX_UNCOUNTED_PROBES,
    MIN_REPORT_DATAGRAMS,
    QUIET_REPORTS,
    REPORT_INTERVAL,
    RETRANSMIT_SHARE,
    LossCounter,
    LossEstimate,
)


def test_encrypted_chunks_missing_between_two_loss_reports_count_as_lost() -> None:
    losses = LossCounter()
    assert not losses.is_due(5.0)
    losses.note(2, 3, 24)
    assert losses.take(5.0) == (0, 24)
    losses.note(9, 5, 40)
    assert not losses.is_due(5.0 + REPORT_INTERVAL / 2)
    assert losses.is_due(5.0 + REPORT_INTERVAL)
    assert losses.take(5.0 + REPORT_INTERVAL) == (2, 40)
    assert losses.datagrams == 64


def test_a_few_datagrams_are_reported_only_after_a_loss() -> None:
    losses = LossCounter()
    for counter in range(MIN_REPORT_DATAGRAMS):
        assert not losses.is_due(10.0 * counter)
        losses.note(counter, 1, 1)
    assert losses.is_due(1000.0)
    losses.take(1000.0)
    losses.note(MIN_REPORT_DATAGRAMS + 1, 1, 1)
    assert losses.is_due(1010.0)


def test_an_incomplete_encrypted_chunk_counts_as_lost_only_when_reassembly_fails() -> None:
    losses = LossCounter()
    losses.note(9, 7, 56)  # three are missing, two of them incomplete
    assert losses.take(1.0, 2) == (1, 56)
    losses.note(5, 1, 8)  # one of those was completed
    losses.note(10, 1, 8)
    assert losses.take(2.0) == (1, 16), "the other group was lost"


def test_the_sender_stores_datagrams_for_retransmission_after_recent_packet_loss() -> None:
    estimate = LossEstimate()
    assert not estimate.stores_sent
    estimate.note_request()
    assert estimate.stores_sent
    for _ in range(QUIET_REPORTS):
        estimate.learn(0, 10_000)
    estimate.learn(1, 10_000)
    assert estimate.stores_sent


def test_retransmits_are_limited_to_a_fraction_of_the_datagrams_sent() -> None:
    estimate = LossEstimate()
    assert not estimate.take_credit()
    estimate.note_stored(1600)
    assert sum(estimate.take_credit() for _ in range(1000)) == 1600 * RETRANSMIT_SHARE
    estimate.note_stored(1_000_000)
    assert sum(estimate.take_credit() for _ in range(1000)) == MAX_RETRANSMIT_CREDIT


def test_late_datagrams_do_not_make_the_loss_count_negative() -> None:
    losses = LossCounter()
    losses.note(9, 1, 1)
    assert losses.take(1.0) == (9, 1)
    for counter in range(9):
        losses.note(counter, 1, 1)
    assert losses.take(3.0) == (0, 9)


def test_fewer_datagrams_are_encrypted_together_as_the_loss_rate_grows() -> None:
    estimate, seen = LossEstimate(), []
    for lost in (0, 5, 50, 300, 700):
        for _ in range(10):
            estimate.learn(lost, 10_000)
        seen.append(estimate.members)
    assert seen == [64, 8, 4, 2, 1]
    for _ in range(15):
        estimate.learn(0, 10_000)
        seen.append(estimate.members)
    assert list(dict.fromkeys(seen)) == [64, 8, 4, 2, 1, 16]
    assert seen[-1] == 64


def test_one_loss_among_few_datagrams_barely_changes_the_loss_estimate() -> None:
    estimate = LossEstimate()
    at_first = estimate.members
    estimate.learn(1, 3)
    assert estimate.members == at_first
    for _ in range(10):
        estimate.learn(0, 10_000)
    estimate.learn(1, 3)
    assert estimate.members >= at_first


def test_an_empty_loss_report_does_not_change_the_estimate() -> None:
    estimate = LossEstimate()
    at_first = estimate.members
    estimate.learn(0, 0)
    estimate.learn(7, 0)
    assert (estimate.members, estimate.share) == (at_first, INITIAL_LOSS)


def test_lost_mtu_probes_are_not_counted_as_packet_loss() -> None:
    estimate = LossEstimate()
    for _ in range(10):
        estimate.learn(0, 10_000)
    for _ in range(5):
        estimate.note_probe()
    estimate.note_probe_answer()
    assert estimate.learn(3, 10_000) == 0
    assert (estimate.members, estimate.stores_sent) == (64, False)
    assert estimate.learn(3, 10_000) == 2, "of five probes one was answered, and three were reported before"
    assert estimate.stores_sent


def test_unanswered_mtu_probes_can_hide_only_a_few_real_losses() -> None:
    estimate = LossEstimate()
    for _ in range(10_000):
        estimate.note_probe()
    assert estimate.learn(1000, 10_000) == 1000 - MAX_UNCOUNTED_PROBES
    for _ in range(10):
        estimate.note_probe_answer()
    assert estimate.learn(1, 10_000) == 1
