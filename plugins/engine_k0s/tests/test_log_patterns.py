"""Tests of finding errors in k0s' log. The uppercase constants hold real log lines from k0s 1.34.3."""

from __future__ import annotations

import pytest
from kairos_engine_k0s.log_patterns import JOURNAL


def _line(level: str, message: str) -> str:
    return f'time="2026-11-20 15:33:52" level={level} msg="{message}" component=k0s'


START = "--- Kairos starts k0sworker ---"
REFUSED = (
    "Error: failed to join controller: failed to join existing cluster via https://10.77.0.1:9443: the server has "
    "asked for the client to provide credentials"
)
WORKER_REFUSED = (
    'I1226 05:55:16.596465     998 bootstrap.go:296] "Failed to connect to apiserver" err="the server has asked for '
    'the client to provide credentials"\n'
    'I1226 05:56:16.584070     998 bootstrap.go:161] "Error waiting for apiserver to come up" err="timed out waiting '
    'to connect to apiserver"'
)
FOREIGN_AUTHORITY = (
    'I1226 05:53:16.638211     887 bootstrap.go:296] "Failed to connect to apiserver" err="Get \\"https://10.77.0.1:'
    '6443/healthz?timeout=1s\\": tls: failed to verify certificate: x509: certificate signed by unknown authority"'
)
UNKNOWN_KEY = (
    'Error: failed to load node config: error unmarshaling JSON: while decoding JSON: json: unknown field "telemetri"'
)
WRONG_VALUE = 'Error: invalid node config: spec: network: provider: Unsupported value: "nothing"'
ETCD_WARNING = (
    'time="2026-12-26 06:05:21" level=info msg="2026-12-26 06:05:21.081125 W | etcdserver: cannot get the version of '
    'member e9626f96ae0ba362 (Get \\"https://10.1.0.201:2380/version\\": x509: certificate signed by unknown '
    'authority)" component=etcd stream=stderr'
)
LOST_LEASE = 'time="2026-12-26 05:56:44" level=error msg="Lost the controller lease" component=controllerlease'


@pytest.mark.parametrize("then", [START, "Started k0sworker.service - k0s (worker), run by Kairos."])
def test_errors_before_a_restart_are_ignored(then: str) -> None:
    assert JOURNAL.last_complaint(REFUSED) is not None
    assert JOURNAL.last_complaint(f"{REFUSED}\n{then}") is None


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        (REFUSED, "it was invalidated"),
        (WORKER_REFUSED, "it was invalidated"),
        (FOREIGN_AUTHORITY, "belongs to another cluster"),
        (UNKNOWN_KEY, "check k0s.config"),
        (WRONG_VALUE, "check k0s.config"),
    ],
)
def test_a_permanent_error_is_reported_with_advice(line: str, advice: str) -> None:
    complaint = JOURNAL.last_complaint(f"{START}\n{line}")
    assert complaint
    assert complaint.is_hopeless
    assert advice in complaint.message


def test_the_log_of_a_healthy_node_reports_no_error() -> None:
    joined = f"{WORKER_REFUSED}\n{_line('info', 'Successfully bootstrapped client configuration')}"
    for log in (ETCD_WARNING, LOST_LEASE, joined):
        assert JOURNAL.last_complaint(log) is None


def test_a_temporary_error_is_reported_but_is_not_a_failure() -> None:
    slow = JOURNAL.last_complaint(f"{START}\n{_line('error', 'failed to fetch: connection refused')}")
    assert slow
    assert not slow.is_hopeless


def test_a_fatal_error_takes_precedence_over_later_errors() -> None:
    complaint = JOURNAL.last_complaint("\n".join([START, "Error: the cause", _line("error", "a consequence")]))
    assert complaint
    assert complaint.message == "k0s says: the cause"


def test_the_log_filter_hides_any_text_that_looks_like_a_join_token() -> None:
    text = "H4sIAAAAAAAAA0yPQW7CMBRE abcdef.0123456789abcdef and https://10.1.0.2:6443"
    assert JOURNAL.blotted(text, []) == "… … and https://10.1.0.2:6443"
