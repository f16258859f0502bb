"""Draining and deleting a node: the arguments for kubectl, and the handling of its output."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path

import pytest

from kairos_core import EngineError
from kairos_core.cluster.view import MAX_SENTENCE
from kairos_sdk.engine.drain import ELECTION_RETRIES, MAX_COMPLAINT, ClusterNode, Kubectl, complaint

BUDGET = """Warning: ignoring DaemonSet-managed Pods: kube-system/svclb
error when evicting pods/"web-1" -n "shop" (will retry after 5s): Cannot evict pod as it would violate the pod's \
disruption budget.
error when evicting pods/"web-1" -n "shop" (will retry after 5s): Cannot evict pod as it would violate the pod's \
disruption budget.
There are pending pods in node "a" when an error occurred: error when evicting pods/"web-1" -n "shop": global timeout \
reached: 2m0s
pod/web-1
error: unable to drain node "a" due to error: error when evicting pods/"web-1" -n "shop": global timeout reached: \
2m0s, continuing command...
There are pending nodes to be drained:
 a
error: error when evicting pods/"web-1" -n "shop": global timeout reached: 2m0s
"""

NO_PODS = """case "$*" in *"get pods"*) echo '{"items": []}'; exit;; esac"""


class FakeKubectl:
    """A fake kubectl that prints a given answer and records its arguments."""

    def __init__(self, directory: Path) -> None:
        self._path, self._log = directory / "kubectl", directory / "arguments"
        self.answers()

    def answers(self, output: str = "", errors: str = "", code: int = 0) -> Kubectl:
        """Set the output and exit code of all later runs."""
        (self._path.parent / "output").write_text(output)
        (self._path.parent / "errors").write_text(errors)
        self._path.write_text(
            f'#!/bin/sh\nprintf "%s\\n" "$*" >> {self._log}\n{NO_PODS}\ncat {self._path.parent}/output\n'
            f"cat {self._path.parent}/errors >&2\nexit {code}\n"
        )
        self._path.chmod(0o755)
        return Kubectl((str(self._path), "--kubeconfig=admin"))

    @property
    def runs(self) -> list[str]:
        return self._log.read_text().splitlines() if self._log.exists() else []


@pytest.fixture
def program(tmp_path: Path) -> FakeKubectl:
    return FakeKubectl(tmp_path)


def node_text(ready: str = "True", **labels: str) -> str:
    addresses = [{"type": "InternalIP", "address": "10.1.0.7"}, {"type": "Hostname", "address": "a"}]
    status = {"addresses": addresses, "conditions": [{"type": "Ready", "status": ready}]}
    return json.dumps({"metadata": {"name": "a", "labels": labels}, "status": status})


async def test_a_node_is_looked_up_by_its_name_in_lower_case(program: FakeKubectl) -> None:
    kubectl = program.answers(node_text())
    assert await kubectl.node("A") == ClusterNode("a", ("10.1.0.7",))
    assert program.runs == [
        "--kubeconfig=admin get node a --ignore-not-found --output=json --request-timeout=20s",
    ]


@pytest.mark.parametrize(("ready", "is_silent"), [("True", False), ("False", False), ("Unknown", True)])
async def test_a_node_is_unreachable_when_its_ready_condition_is_unknown(
    ready: str, is_silent: bool, program: FakeKubectl
) -> None:
    node = await program.answers(node_text(ready, **{"node-role.kubernetes.io/control-plane": "true"})).node("a")
    assert node == ClusterNode("a", ("10.1.0.7",), is_control_plane=True, is_silent=is_silent)


@pytest.mark.parametrize("error", ["leader changed", "request timed out, possibly due to previous leader failure"])
async def test_a_drain_continues_if_each_of_its_commands_meets_an_election_of_etcd(
    error: str, program: FakeKubectl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kairos_sdk.engine.drain.RETRY_PAUSE", 0)
    fails_every_other_time = f'rm "$0" && exec "$@"; touch "$0"; echo Error from server: etcdserver: {error} >&2; false'
    command = ("sh", "-c", fails_every_other_time, str(tmp_path / "failed"), *program.answers(node_text()).command)
    await Kubectl(command).drain_labelled("a", "label")
    assert [each.split()[1] for each in program.runs] == ["get", "patch", "get", "drain"]


async def test_an_etcd_that_elects_no_leader_is_reported(program: FakeKubectl, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kairos_sdk.engine.drain.RETRY_PAUSE", 0)
    with pytest.raises(EngineError, match="etcdserver: request timed out"):
        await program.answers(errors="Error from server: etcdserver: request timed out", code=1).running_nodes()
    assert len(program.runs) == 1 + ELECTION_RETRIES


async def test_looking_up_a_missing_node_returns_none(program: FakeKubectl) -> None:
    assert await program.answers("").node("gone") is None


@pytest.mark.parametrize("name", ["", "--selector=x", "-l", "a b", "pods/x", "a,b", "a;b", "a\nb", "-", "a" * 254])
async def test_an_invalid_node_name_is_never_passed_to_kubectl(name: str, program: FakeKubectl) -> None:
    assert await program.answers(node_text()).node(name) is None
    assert program.runs == []


@pytest.mark.parametrize("output", ["no JSON", "[]", "{}", '{"metadata": {}}'])
async def test_a_response_that_is_not_a_node_is_an_error(output: str, program: FakeKubectl) -> None:
    with pytest.raises(EngineError, match="the response is not a Node"):
        await program.answers(output).node("a")


async def test_an_unreachable_cluster_is_an_error_with_the_kubectl_message(program: FakeKubectl) -> None:
    kubectl = program.answers(errors="The connection to the server 127.0.0.1:6443 was refused\n", code=1)
    with pytest.raises(EngineError, match=r"cannot get the node a: The connection .* was refused"):
        await kubectl.node("a")


async def test_a_drain_evicts_pods_and_respects_disruption_budgets(program: FakeKubectl) -> None:
    await program.answers().drain(ClusterNode("a"))
    assert program.runs[1:] == [
        "--kubeconfig=admin drain a --ignore-daemonsets --delete-emptydir-data --force --timeout=120s"
    ]


async def test_a_drain_waits_neither_for_the_pods_nor_for_the_budgets_of_an_unreachable_node(
    program: FakeKubectl,
) -> None:
    await program.answers().drain(ClusterNode("a", is_silent=True))
    assert program.runs[0].endswith("=120s --grace-period=1 --skip-wait-for-delete-timeout=1 --disable-eviction")


async def test_a_drain_for_maintenance_respects_the_budgets_of_an_unreachable_node(program: FakeKubectl) -> None:
    await program.answers(node_text("Unknown")).drain_labelled("a", "drained")
    assert program.runs[-1].endswith(" --grace-period=1 --skip-wait-for-delete-timeout=1")


async def test_a_drain_stops_waiting_when_the_node_becomes_unreachable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kairos_sdk.engine.drain.LOOK_FOR_SILENCE", 0.01)
    script = f"""{NO_PODS}; case "$*" in
        get*) echo '{node_text("Unknown")}';;
        *--skip-wait-for-delete-timeout*--disable-eviction) touch {tmp_path}/drained;;
        *) exec sleep 600;;
    esac"""
    await Kubectl(("sh", "-c", script, "kubectl")).drain(ClusterNode("a"))
    assert (tmp_path / "drained").exists()


async def test_a_blocked_drain_reports_the_obstacle_and_the_fix(program: FakeKubectl) -> None:
    with pytest.raises(EngineError) as caught:
        await program.answers(errors=BUDGET, code=1).drain(ClusterNode("a"))
    assert str(caught.value) == (
        'a cannot be drained: evicting pods/"web-1" -n "shop": Cannot evict pod as it would violate the pod\'s '
        "disruption budget. Repeat with --ignore-budgets, or kill pods there: kairos leave --force"
    )


async def test_the_advice_for_a_blocked_drain_is_not_truncated_in_the_status(program: FakeKubectl) -> None:
    with pytest.raises(EngineError) as caught:
        await program.answers(errors=BUDGET.replace("web-1", "w" * 63), code=1).drain(ClusterNode("n" * 40))
    assert str(caught.value)[:MAX_SENTENCE].endswith("kairos leave --force")


async def test_draining_an_already_deleted_node_succeeds(program: FakeKubectl) -> None:
    await program.answers(errors='Error from server (NotFound): nodes "a" not found\n', code=1).drain(ClusterNode("a"))


async def test_deleting_an_object_waits_for_completion_and_ignores_a_missing_object(program: FakeKubectl) -> None:
    await program.answers().delete("a")
    assert program.runs == ["--kubeconfig=admin delete node a --ignore-not-found --wait=true --timeout=60s"]


async def test_deleting_an_unknown_resource_type_succeeds(program: FakeKubectl) -> None:
    kubectl = program.answers(errors='error: the server doesn\'t have a resource type "controlnode"\n', code=1)
    await kubectl.delete("a", kind="controlnode")
    assert program.runs[0].startswith("--kubeconfig=admin delete controlnode a ")


async def test_a_deletion_that_times_out_is_an_error(program: FakeKubectl) -> None:
    kubectl = program.answers(errors="error: timed out waiting for the condition on nodes/a\n", code=1)
    with pytest.raises(EngineError, match=r"node a is stuck in deletion: timed out .* finalizers"):
        await kubectl.delete("a")


async def test_kubectl_is_killed_when_the_drain_is_cancelled(tmp_path: Path) -> None:
    program = tmp_path / "kubectl"
    program.write_text(f"#!/bin/sh\necho $$ > {tmp_path}/pid\nexec sleep 60\n")
    program.chmod(0o755)
    draining = asyncio.create_task(Kubectl((str(program),)).drain(ClusterNode("a")))
    async with asyncio.timeout(10):
        while not (tmp_path / "pid").exists() or not (tmp_path / "pid").read_text():  # noqa: ASYNC110 - a file
            await asyncio.sleep(0.01)
    draining.cancel()
    with pytest.raises(asyncio.CancelledError):
        await draining
    assert not os.path.exists(f"/proc/{(tmp_path / 'pid').read_text().strip()}")


def test_kubectl_errors_are_deduplicated_and_truncated() -> None:
    many = "".join(f'error when evicting pods/"web-{i}" -n "shop" (will retry after 5s): no\n' for i in range(99))
    assert len(complaint(many * 3)) == MAX_COMPLAINT + 1
    assert complaint(many * 3).startswith('evicting pods/"web-0" -n "shop": no; evicting pods/"web-1"')
    assert complaint("") == "kubectl printed no error"
    assert complaint("W1 noise\nerror: a\nerror: b\n") == "b"
