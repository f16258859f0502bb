"""The fake kubectl validates flags and blocks drains like the real one."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from kairos_testing.k3s.kubectl import BUDGET, KubectlError, kubectl, parse

DRAIN = ("drain", "a", "--ignore-daemonsets", "--delete-emptydir-data", "--force", "--timeout=5s")


class FakeCluster:
    """A cluster with one node, which records the requests that it gets."""

    def __init__(self, *, ready: str = "True", **labels: str) -> None:
        self.asked: list[str] = []
        self.found: dict[str, Any] = {
            "metadata": {"name": "a", "labels": labels},
            "spec": {},
            "status": {"conditions": [{"type": "Ready", "status": ready}], "nodeInfo": {"kubeletVersion": "v1"}},
        }

    def ask(self, method: str, path: str, body: Any = None) -> str:
        self.asked.append(method)
        if path != "/api/v1/nodes/a":
            raise KubectlError('Error from server (NotFound): nodes "b" not found')
        self.found["spec"] |= (body or {}).get("spec", {})
        return ""

    def node(self, name: str) -> dict[str, Any]:
        self.ask("GET", f"/api/v1/nodes/{name}")
        return self.found


def run(cluster: FakeCluster, *argv: str, monkeypatch: pytest.MonkeyPatch) -> int:
    monkeypatch.setattr("kairos_testing.k3s.kubectl.Administrator.read", lambda file: None)
    monkeypatch.setattr("kairos_testing.k3s.kubectl.Cluster", lambda _: cluster)
    return kubectl(argv, Path("/nowhere"), others=("controlnode",))


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["drain", "a", "--no-such-flag"], "error: unknown flag: --no-such-flag"),
        (["delete", "node", "a", "--ignore-daemonsets"], "error: unknown flag: --ignore-daemonsets"),
        (["drain", "a", "--ignore-not-found"], "error: unknown flag: --ignore-not-found"),
        (["drain", "a", "--timeout=soon"], 'error: invalid argument "soon" for "--timeout" flag'),
        (["drain", "a", "--grace-period=1s"], 'error: invalid argument "1s" for "--grace-period" flag'),
        (["drain", "a", "--force=perhaps"], 'error: invalid argument "perhaps" for "--force" flag'),
    ],
)
def test_invalid_flags_get_the_error_messages_of_kubectl(argv: list[str], message: str) -> None:
    with pytest.raises(KubectlError) as caught:
        parse(argv)
    assert str(caught.value).startswith(message)


@pytest.mark.parametrize("argv", [["-o", "json"], ["-ojson"], ["-o=json"], ["--output=json"], ["--output", "json"]])
def test_a_kubectl_flag_value_is_parsed_in_every_syntax(argv: list[str]) -> None:
    line = parse(["--kubeconfig=/a", "get", "nodes", *argv])
    assert (line.words, line.flags) == (["get", "nodes"], {"kubeconfig": "/a", "output": "json"})


def test_arguments_after_a_double_dash_are_positional() -> None:
    assert parse(["drain", "--force", "--", "--all"]).words == ["drain", "--all"]


@pytest.mark.parametrize("missing", DRAIN[2:5])
def test_drain_needs_the_flags_for_daemonset_emptydir_and_unmanaged_pods(
    missing: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    given = [word for word in DRAIN if word != missing]
    assert run(FakeCluster(), *given, monkeypatch=monkeypatch) == 1
    assert f"use {missing} to" in capsys.readouterr().err


def test_a_drained_node_is_cordoned(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    cluster = FakeCluster()
    assert run(cluster, *DRAIN, monkeypatch=monkeypatch) == 0
    assert run(cluster, *DRAIN, monkeypatch=monkeypatch) == 0
    assert cluster.asked == ["GET", "PATCH", "GET"]
    said = capsys.readouterr().out.splitlines()
    assert said == ["node/a cordoned", "node/a drained", "node/a already cordoned", "node/a drained"]


def test_a_disruption_budget_blocks_a_drain_unless_eviction_is_disabled(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = FakeCluster(**{BUDGET: "web"})
    assert run(cluster, *DRAIN, monkeypatch=monkeypatch) == 1
    assert "Cannot evict pod as it would violate the pod's disruption budget." in capsys.readouterr().err
    assert cluster.found["spec"] == {"unschedulable": True}
    assert run(cluster, *DRAIN, "--disable-eviction", monkeypatch=monkeypatch) == 0


def test_draining_an_unreachable_node_times_out_unless_waiting_is_skipped(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = FakeCluster(ready="Unknown")
    assert run(cluster, *DRAIN, monkeypatch=monkeypatch) == 1
    assert "to terminate: global timeout reached: 5s" in capsys.readouterr().err
    assert run(cluster, *DRAIN, "--skip-wait-for-delete-timeout=1", monkeypatch=monkeypatch) == 0


@pytest.mark.parametrize("argv", [("get", "node", "b"), ("delete", "node", "b"), ("delete", "controlnode", "b")])
def test_a_missing_object_is_an_error_unless_the_ignore_not_found_flag_is_set(
    argv: tuple[str, ...], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(FakeCluster(), *argv, monkeypatch=monkeypatch) == 1
    assert "(NotFound): " in capsys.readouterr().err
    assert run(FakeCluster(), *argv, "--ignore-not-found", monkeypatch=monkeypatch) == 0
    assert run(FakeCluster(), "delete", "pods", "b", "--ignore-not-found", monkeypatch=monkeypatch) == 1
