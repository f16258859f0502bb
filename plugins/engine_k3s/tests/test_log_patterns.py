"""Finding errors in k3s' log, and recognizing the permanent ones."""

from __future__ import annotations

import pytest
from kairos_engine_k3s.log_patterns import DATABASE_JOURNAL, JOURNAL


def _line(level: str, message: str) -> str:
    return f'time="2026-11-20T15:33:52Z" level={level} msg="{message}"'


START = _line("info", "Starting k3s agent v1.33.5+k3s1 (fab4a5c9)")
REFUSED = _line(
    "info",
    "Waiting to retrieve agent configuration; server is not ready: "
    "https://127.0.0.1:6444/v1-k3s/serving-kubelet.crt: 401 Unauthorized",
)


@pytest.mark.parametrize(
    "then", [START, _line("info", "k3s agent is up and running"), _line("info", "k3s is up and running")]
)
def test_errors_before_a_restart_or_a_successful_start_are_ignored(then: str) -> None:
    assert JOURNAL.last_complaint(f"{START}\n{REFUSED}") is not None
    assert JOURNAL.last_complaint(f"{START}\n{REFUSED}\n{then}") is None


def test_permanent_errors_are_distinguished_from_temporary_ones() -> None:
    refused = JOURNAL.last_complaint(f"{START}\n{REFUSED}")
    assert refused
    assert refused.is_hopeless
    assert refused.message.startswith("the join token is wrong: ")
    slow = JOURNAL.last_complaint(f"{START}\n{_line('error', 'failed to get CA certs: connection refused')}")
    assert slow
    assert not slow.is_hopeless


def test_a_failed_join_is_reported_even_if_logged_at_info_level() -> None:
    reason = "failed to get CA certs: context deadline exceeded"
    line = _line("info", f"Waiting to retrieve agent configuration; server is not ready: {reason}")
    complaint = JOURNAL.last_complaint(f"{START}\n{line}\n{_line('info', 'Waiting for control-plane node a startup')}")
    assert complaint
    assert (complaint.message, complaint.is_hopeless) == (f"k3s says: {reason}", False)


def test_errors_are_also_found_in_kubernetes_klog_format() -> None:
    error = "E1120 15:33:52.123456    1234 kubelet.go:1511] out of luck"
    complaint = JOURNAL.last_complaint(f"{START}\n{error}")
    assert complaint
    assert complaint.message == "k3s says: out of luck"
    last_words = "F1120 15:33:51.000000    1234 server.go:302] the cause"
    complaint = JOURNAL.last_complaint(f"{START}\n{last_words}\n{error}")
    assert complaint
    assert complaint.message == "k3s says: the cause"


@pytest.mark.parametrize(
    ("message", "told"),
    [
        (
            "Waiting to retrieve agent configuration; server is not ready: failed to retrieve configuration from "
            "server: not authorized",
            "the join token is wrong: ",
        ),
        (
            r"Waiting to retrieve agent configuration; server is not ready: "
            r"\"overlayfs\" snapshotter cannot be enabled",
            "k3s' data directory does not support overlayfs",
        ),
        (
            "cluster-cidr: [10.42.0.0/16 fd42::/56] and node-ip: [10.1.0.7], must share the same IP version",
            "--cluster-cidr, --service-cidr and --node-ip must have the same IP families",
        ),
        ("Error: preparing server: failed to bootstrap cluster data: not authorized", "the join token is wrong: "),
        (
            "Failed to validate connection to cluster at https://10.1.0.2:6443: invalid token CA hash length",
            "the join token is damaged: ",
        ),
        (
            "Error: preparing server: failed to bootstrap cluster data: failed to validate server configuration: "
            "critical configuration value mismatch between servers",
            "a setting that must be the same on all masters differs",
        ),
    ],
)
def test_join_errors_count_as_permanent_at_any_log_level(message: str, told: str) -> None:
    for level in ("info", "error", "fatal"):
        complaint = JOURNAL.last_complaint(f"{START}\n{_line(level, message)}")
        assert complaint
        assert complaint.is_hopeless
        assert complaint.message.startswith(told)


def test_the_exit_reason_is_read_from_the_shutdown_line() -> None:
    end = _line("error", r"Shutdown request received: \"failed to start networking: no interface\"")
    after = _line("error", "Failed to close the database")
    complaint = JOURNAL.last_complaint(f"{START}\n{end}\n{after}")
    assert complaint
    assert complaint.message == "k3s says: failed to start networking: no interface"
    assert JOURNAL.last_complaint(f"{START}\n{_line('info', 'Shutdown request received')}") is None


def test_a_separate_error_field_is_appended_to_the_message() -> None:
    for line in (
        _line("error", "Out of luck") + r' error="dial tcp: no \"route\"" url="wss://10.1.0.2:6443"',
        r'E1120 15:33:52.123456    1234 kubelet.go:1] "Out of luck" node="a" err="dial tcp: no \"route\""',
    ):
        complaint = JOURNAL.last_complaint(f"{START}\n{line}")
        assert complaint
        assert complaint.message == 'k3s says: Out of luck: dial tcp: no "route"'


@pytest.mark.parametrize(
    "line",
    [
        _line("error", "Sending HTTP/1.1 503 response to 127.0.0.1:41000: runtime core not ready"),
        _line("error", "Failed to set sysctl: open /proc/sys/net/netfilter/nf_conntrack_max: permission denied"),
        _line("error", "An error that only the next release will log"),
        'E0105 15:33:52.123456    1234 reflector.go:1] "Failed to watch" err="apiserver not ready" type="*v1.Pod"',
        'E0105 15:33:52.123456    1234 kubelet.go:1] "Unable to register mirror pod" node="a"',
        'E0105 15:33:52.123456    1234 controller.go:1] "Unhandled Error" err="v1beta1.metrics.k8s.io failed"',
    ],
)
def test_an_ordinary_error_is_no_obstacle_and_hides_none(line: str) -> None:
    assert JOURNAL.last_obstacle(f"{START}\n{line}") is None
    assert JOURNAL.last_obstacle(f"{START}\n{REFUSED}\n{line}") == JOURNAL.last_complaint(f"{START}\n{REFUSED}")


@pytest.mark.parametrize(
    ("retry", "success"),
    [
        ("Failed to validate connection to cluster at https://10.1.0.2:6443: no route to host", "Running kubelet -v"),
        ("Waiting to retrieve etcd cluster member list: timeout", "Starting etcd to join cluster with members [a]"),
    ],
)
def test_a_retry_is_an_obstacle_until_k3s_gets_further(retry: str, success: str) -> None:
    log = f"{START}\n{_line('info', retry)}"
    assert JOURNAL.last_obstacle(log).message == f"k3s says: {retry}"
    assert JOURNAL.last_obstacle(f"{log}\n{_line('info', success)}") is None


@pytest.mark.parametrize(
    "message",
    [
        "container &Container{Name:db,Image:db:1,Env:[]EnvVar{EnvVar{Name:PASSWORD,Value:x,},},} start failed",
        "default/db failed with : error storing status for daemon set &v1.DaemonSet{TypeMeta:v1.TypeMeta{}}",
        'Operation for "{volumeName:kubernetes.io/projected/24b058c0-config podName:24b058c0 nodeName:}" failed.',
        '"PullImage from image service failed" err="failed to authorize: unexpected status: 401 Unauthorized"',
        '"Failed to pull image" err="failed to authorize: unexpected status: 401 Unauthorized"',
        '"Error syncing pod, skipping" err="ErrImagePull: unexpected status: 401 Unauthorized" pod="default/db"',
    ],
)
def test_pod_errors_in_the_log_are_not_reported_as_k3s_errors(message: str) -> None:
    assert (
        JOURNAL.last_complaint(f"{START}\nE1225 18:48:30.945675      68 kuberuntime_manager.go:864] {message}") is None
    )


@pytest.mark.parametrize(
    "message",
    [
        "Sending HTTP/1.1 401 response to 10.1.0.9:41000: not authorized",
        "Failed to authenticate request from 10.1.0.9:41000: invalid bearer token",
    ],
)
def test_a_log_line_about_a_rejected_client_is_not_a_k3s_error(message: str) -> None:
    assert JOURNAL.last_complaint(f"{START}\n{_line('error', message)}") is None


def test_the_advice_after_a_token_rotation_names_the_k3s_token_variable() -> None:
    line = _line("fatal", "bootstrap data already found and encrypted with different token")
    complaint = JOURNAL.last_complaint(f"{START}\n{line}")
    assert complaint
    assert " K3S_TOKEN in k3s.env" in complaint.message


def test_the_log_filter_hides_any_text_that_looks_like_a_join_token() -> None:
    text = f"K10{'a' * 64}::server:pw and https://10.1.0.2:6443"
    assert JOURNAL.blotted(text, []) == "K10… and https://10.1.0.2:6443"


def test_a_database_with_another_cluster_is_not_blamed_on_a_rotation() -> None:
    line = 'level=fatal msg="starting kubernetes: bootstrap data already found and encrypted with different token"'
    assert "empty the database" in DATABASE_JOURNAL.last_complaint(line).message
    assert "was it rotated?" in JOURNAL.last_complaint(line).message


def test_an_archive_that_cannot_be_imported_is_reported() -> None:
    line = _line("error", "Failed to process image event: failed to import /data/agent/images/shop.tar: unexpected EOF")
    complaint = JOURNAL.last_complaint(f"{START}\n{line}")
    assert complaint
    assert "shop.tar: unexpected EOF" in complaint.message
