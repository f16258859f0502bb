"""The VPN benchmark's parsing of iperf3 and ping, and its statistics."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

BENCH = Path(__file__).parents[2] / "bench"

TCP = {
    "end": {
        "sum_sent": {"seconds": 1.001448, "bytes": 3984588800, "bits_per_second": 31830619662.7, "retransmits": 4},
        "sum_received": {"seconds": 1.000033, "bytes": 3982294987, "bits_per_second": 31857308604.8},
    }
}
"""The output of iperf3 3.12, shortened."""

UDP = {
    "end": {
        "sum_sent": {"seconds": 1.000024, "bytes": 21313280, "packets": 333020, "lost_packets": 0},
        "sum_received": {"seconds": 1.000069, "bytes": 20772736, "packets": 333020, "lost_packets": 8446},
    }
}

PING = """PING 10.20.0.2 (10.20.0.2) 56(84) bytes of data.
64 bytes from 10.20.0.2: icmp_seq=1 ttl=64 time=1.07 ms
64 bytes from 10.20.0.2: icmp_seq=2 ttl=64 time=0.088 ms
64 bytes from 10.20.0.2: icmp_seq=4 ttl=64 time=0.092 ms

--- 10.20.0.2 ping statistics ---
4 packets transmitted, 3 received, 25% packet loss, time 30ms
rtt min/avg/max/mdev = 0.088/0.416/1.070/0.462 ms
"""


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Import the benchmark's modules from bench/."""
    monkeypatch.syspath_prepend(str(BENCH))
    import vpn
    from tunnels import figures, iperf, trials
    from tunnels.tunnel import Traffic

    return SimpleNamespace(vpn=vpn, figures=figures, iperf=iperf, trials=trials, Traffic=Traffic)


def rounds(bench: Any, *each: dict[str, dict[str, float]]) -> Any:
    """Return rounds in which each test used one CPU second in two seconds."""
    return [
        {name: {test: bench.trials.Sample(value, 2.0, 1.0) for test, value in row.items()} for name, row in one.items()}
        for one in each
    ]


# -- iperf3 and ping


def test_throughput_is_measured_at_the_receiver(bench: Any) -> None:
    assert bench.iperf.gbits(TCP) == pytest.approx(31.857, abs=1e-3)


def test_datagrams_are_counted_at_the_receiver(bench: Any) -> None:
    assert bench.iperf.kpps(UDP, 64) == pytest.approx((333020 - 8446) / 1.000069 / 1e3)


@pytest.mark.parametrize(
    "document",
    [
        {"end": {}, "error": "control socket has closed unexpectedly"},
        {"end": {"sum": {}}},
        {},
        {"end": {"sum_received": {"seconds": 0, "bytes": 0}}},
    ],
)
def test_a_failed_iperf_run_raises_an_error(bench: Any, document: Any) -> None:
    with pytest.raises(ValueError, match="iperf3"):
        bench.iperf.kpps(document, 64)


def test_the_round_trip_time_is_the_median_of_the_answered_pings(bench: Any) -> None:
    assert bench.iperf.median_round_trip(PING) == pytest.approx(92.0)


def test_ping_output_without_replies_raises_an_error(bench: Any) -> None:
    with pytest.raises(ValueError, match="100% packet loss"):
        bench.iperf.median_round_trip("4 packets transmitted, 0 received, 100% packet loss")


# -- statistics


def test_ratios_are_computed_per_round_before_the_median_is_taken(bench: Any) -> None:
    found = rounds(
        bench,
        {"ours": {"tcp1": 6.0}, "bare": {"tcp1": 12.0}},
        {"ours": {"tcp1": 1.0}, "bare": {"tcp1": 10.0}},
        {"ours": {"tcp1": 4.0}, "bare": {"tcp1": 5.0}},
    )
    assert bench.figures.values(found) == {"ours": {"tcp1": 4.0}, "bare": {"tcp1": 10.0}}
    assert bench.figures.ratios(found) == {"bare": {"tcp1": 0.5}}


def test_link_latency_is_subtracted_from_reported_times_but_ratios_use_raw_times(bench: Any) -> None:
    found = rounds(bench, {"ours": {"rtt": 80.0}, "bare": {"rtt": 10.0}, "wireguard-go": {"rtt": 100.0}})
    assert bench.figures.values(found) == {"ours": {"rtt": 70.0}, "bare": {"rtt": 10.0}, "wireguard-go": {"rtt": 90.0}}
    assert bench.figures.ratios(found)["wireguard-go"] == {"rtt": 0.8}


def test_a_vpn_with_zero_throughput_gives_an_infinite_ratio(bench: Any) -> None:
    found = rounds(bench, {"ours": {"udp64": 30.0}, "nebula": {"udp64": 0.0}})
    assert bench.figures.ratios(found) == {"nebula": {"udp64": float("inf")}}


def test_daemon_cost_is_reported_as_cores_and_throughput_per_core(bench: Any) -> None:
    found = rounds(bench, {"ours": {"tcp1": 3.0, "rtt": 80.0}, "bare": {"tcp1": 9.0, "rtt": 10.0}})
    assert bench.figures.costs(found) == {"ours": {"tcp1": {"cores": 0.5, "gbit_per_core": 6.0}, "rtt": {"cores": 0.5}}}


# -- bounds


def verdicts(bench: Any, found: Any, profile: str = "default", loss: float = 0.0) -> dict[str, Any]:
    told = bench.figures.verdicts(found, bench.figures.bounds_of(profile, loss))
    return {each["bound"]: each["met"] for each in told}


def test_results_just_inside_the_default_targets_pass_and_results_just_outside_fail(bench: Any) -> None:
    good = {"bare": {"tcp1": 0.25}, "pods": {"tcp1": 1.11}}
    bad = {"bare": {"tcp1": 0.24}, "pods": {"tcp1": 1.12}}
    assert set(verdicts(bench, good).values()) == {True}
    assert set(verdicts(bench, bad).values()) == {False}
    assert len(verdicts(bench, bad)) == 2


def test_a_performance_target_without_a_measurement_is_neither_met_nor_missed(bench: Any) -> None:
    assert set(verdicts(bench, {"nebula": {"tcp1": 99.0}}).values()) == {None}


def test_the_link_profile_named_wire_has_its_own_throughput_target(bench: Any) -> None:
    assert verdicts(bench, {"bare": {"tcp1": 0.45}}, "wire")["tcp1 >= 0.45 x bare"] is True
    assert verdicts(bench, {"bare": {"tcp1": 0.44}}, "wire")["tcp1 >= 0.45 x bare"] is False


@pytest.mark.parametrize(
    ("bare", "wireguard", "met"), [(1.2, 1.0, True), (0.1, 4.5, True), (1.1, 4.4, False), (None, 4.4, None)]
)
def test_with_packet_loss_a_vpn_needs_to_meet_only_one_of_two_performance_targets(
    bench: Any, bare: float | None, wireguard: float, met: bool | None
) -> None:
    found = {"wireguard-go": {"tcp1": wireguard}} | ({} if bare is None else {"bare": {"tcp1": bare}})
    assert list(verdicts(bench, found, "wire", 1.0).values()) == [met]


def test_no_performance_target_is_checked_at_an_unlisted_packet_loss_rate(bench: Any) -> None:
    assert verdicts(bench, {"bare": {"tcp1": 1.0}}, "wire", 0.1) == {}


# -- traffic that crosses the wrong VPN


def grown(bench: Any, **octets: int) -> dict[str, Any]:
    return {name.replace("_", "-"): bench.Traffic(count, 0.0) for name, count in octets.items()}


def test_the_benchmark_detects_traffic_that_crosses_the_wrong_vpn(bench: Any) -> None:
    before = grown(bench, ours=100, bare=100, wireguard_go=100)
    apart = grown(bench, ours=10_100, bare=11_100, wireguard_go=400)
    through = grown(bench, ours=10_100, bare=12_100, wireguard_go=11_100)
    assert bench.trials.strays("ours", before, apart) is None
    assert bench.trials.strays("ours", before, through) == "wireguard-go"


# -- output


def test_the_json_and_the_table_name_every_vpn_and_test(bench: Any) -> None:
    names, tests = ("ours", *bench.vpn.PEERS), tuple(bench.trials.TESTS)
    found = rounds(bench, {name: dict.fromkeys(tests, 2.0) for name in names})
    options = bench.vpn.Options("default", 0.0, tests, tuple(bench.vpn.PEERS), 1, 2.0, "cubic", "2M")
    document = json.loads(json.dumps(bench.vpn.report(found, options)))
    assert set(document["ours"]) == set(tests)
    assert set(document["ratio"]) == set(bench.vpn.PEERS)
    assert all(set(row) == set(tests) for row in document["ratio"].values())
    shown = bench.figures.table(bench.figures.values(found), document["ratio"], document["cpu"])
    assert all(f"\n| {name} |" in shown for name in names)


def test_an_unknown_test_name_is_rejected_with_the_valid_names(bench: Any) -> None:
    import click

    with pytest.raises(click.BadParameter, match=r"tcp9: not one of tcp1, .*rtt"):
        bench.vpn.words(list(bench.trials.TESTS))(None, None, "tcp1,tcp9")


def test_the_version_with_higher_throughput_or_lower_latency_wins_a_round(bench: Any) -> None:
    import vpn_pairs

    found = rounds(
        bench,
        {"this": {"tcp1": 6.0, "rtt": 90.0}, "other": {"tcp1": 5.0, "rtt": 100.0}},
        {"this": {"tcp1": 4.0, "rtt": 50.0}, "other": {"tcp1": 5.0, "rtt": 100.0}},
        {"this": {"tcp1": 9.0, "rtt": 110.0}, "other": {"tcp1": 5.0, "rtt": 100.0}},
    )
    assert vpn_pairs.figures_of(found, "tcp1") == {"this": 6.0, "other": 5.0, "ratio": 1.2, "better": 2, "cpu": 1.0}
    assert vpn_pairs.figures_of(found, "rtt") == {"this": 90.0, "other": 100.0, "ratio": 0.9, "better": 2, "cpu": 1.0}
