"""Tests of removing a node from the cluster. They use a shell script as k0s, or run the fake k0s as processes."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from kairos_engine_k0s import K0sEngine
from kairos_engine_k0s.launch import DATA_DIRECTORY, HOME
from kairos_engine_k0s.members import Member, member_of, members

from kairos_core import EngineError, EngineState, Role
from kairos_sdk.engine.drain import ClusterNode, Kubectl
from kairos_sdk.service.installed_files import Disk
from kairos_testing.expulsions import (
    check_budget,
    check_dead_node_removal,
    check_node_removal,
    check_unknown_node_removal,
)
from kairos_testing.k3s.kubectl import BUDGET
from kairos_testing.machines import begun, joined, reached

Make = Callable[[str], Any]  # a Machine of conftest.py

MEMBERS = {"host-1": "https://10.1.0.1:2380", "host-2": "https://[fd00::2]:2380"}


@dataclass
class Controller:
    """A controller whose k0s is a script that records its calls."""

    root: Path

    def __post_init__(self) -> None:
        Disk(HOME, self.root).remember(service="k0scontroller", data_directory=DATA_DIRECTORY)

    def answer(self, node: str = "", *, address: str = "10.1.0.1", drain: str = "exit 0", list: str = "") -> K0sEngine:
        """Set the script's replies: `get` returns `node`, while `drain` and `list` run the given shell commands."""
        document = {
            "metadata": {"name": node, "labels": {"node-role.kubernetes.io/control-plane": "true"}},
            "status": {"addresses": [{"type": "InternalIP", "address": address}]},
        }
        (self.root / "node").write_text(json.dumps(document) if node else "")
        (self.root / "members").write_text(json.dumps({"members": MEMBERS}))
        program = self.root / "usr/local/bin/k0s"
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(
            f'#!/bin/sh\nprintf "%s\\n" "$*" >> {self.root}/runs\n'
            """case "$*" in *" get pods "*) exec echo '{"items": []}';; esac\n"""
            f'case "$*" in *" get "*) cat {self.root}/node;; *" drain "*) {drain};; '
            f"*member-list*) {list or f'cat {self.root}/members'};; esac\n"
        )
        program.chmod(0o755)
        return K0sEngine(root=self.root)

    @property
    def runs(self) -> list[str]:
        """The recorded commands, without their constant flags."""
        lines = (self.root / "runs").read_text().replace(f"{self.root}/var/lib/k0s", "DATA").splitlines()
        fixed = (
            " --kubeconfig=DATA/pki/admin.conf",
            " --data-dir=DATA",
            " --ignore-not-found",
            " --namespace=kube-system",
        )
        for words in fixed:
            lines = [line.replace(words, "") for line in lines]
        return [line.partition(" --output")[0].partition(" --wait")[0].partition(" --ignore-d")[0] for line in lines]


@pytest.fixture
def controller(tmp_path: Path) -> Controller:
    return Controller(tmp_path)


async def test_a_controller_is_drained_and_removed_from_etcd_before_deletion(controller: Controller) -> None:
    await controller.answer("node-a").expel("node-a")
    assert controller.runs == [
        "kubectl get node node-a",
        "kubectl get pods --all-namespaces --field-selector=spec.nodeName=node-a",
        "kubectl drain node-a",
        "etcd member-list",
        "kubectl delete controlnode.autopilot.k0sproject.io host-1",
        "etcd leave --peer-address=10.1.0.1",
        "kubectl delete node node-a",
        "kubectl delete secret --selector=kairos-master=node-a",
    ]


async def test_a_controller_without_a_kubelet_is_removed_only_from_etcd(controller: Controller) -> None:
    await controller.answer().expel("Host-2")
    assert controller.runs == [
        "kubectl get node host-2",
        "etcd member-list",
        "kubectl delete controlnode.autopilot.k0sproject.io host-2",
        "etcd leave --peer-address=fd00::2",
        "kubectl delete secret --selector=kairos-master=host-2",
    ]


async def test_removing_a_node_without_an_etcd_member_leaves_etcd_unchanged(controller: Controller) -> None:
    await controller.answer("node-a", address="10.1.0.9").expel("node-a")
    assert controller.runs[3:-1] == ["etcd member-list", "kubectl delete node node-a"]


async def test_removing_a_nonexistent_node_deletes_only_its_join_tokens(controller: Controller) -> None:
    await controller.answer().expel("a,kairos-master")  # would select the tokens of all masters
    assert controller.runs[0] == "etcd member-list"
    assert re.fullmatch("kubectl delete secret --selector=kairos-master=[0-9a-f]{32}", *controller.runs[1:])


async def test_a_node_that_cannot_be_drained_keeps_its_etcd_member(controller: Controller) -> None:
    with pytest.raises(EngineError, match="node-a cannot be drained: no"):
        await controller.answer("node-a", drain="echo error: no >&2; exit 1").expel("node-a")
    assert controller.runs == [
        "kubectl get node node-a",
        "kubectl get pods --all-namespaces --field-selector=spec.nodeName=node-a",
        "kubectl drain node-a",
        "kubectl get pods --all-namespaces --field-selector=spec.nodeName=node-a",
    ]


@pytest.mark.parametrize(
    "words", ["wrong storage type: kine", "command 'k0s etcd' does not support external etcd cluster"]
)
async def test_a_node_is_removed_when_k0s_does_not_use_embedded_etcd(words: str, controller: Controller) -> None:
    await controller.answer("node-a", list=f'echo "Error: {words}" >&2; exit 1').expel("node-a")
    assert controller.runs[-2] == "kubectl delete node node-a"


@pytest.mark.parametrize("output", ["no JSON", "[]", '{"members": []}'])
async def test_a_malformed_etcd_member_list_is_an_error(output: str, controller: Controller) -> None:
    controller.answer(list=f"echo '{output}'")
    with pytest.raises(EngineError, match="cannot list the members of etcd"):
        await members(str(controller.root / "usr/local/bin/k0s"), "/nowhere")


async def test_a_worker_cannot_remove_a_node(controller: Controller) -> None:
    engine = controller.answer("node-a")
    Disk(HOME, controller.root).remember(service="k0sworker")
    with pytest.raises(EngineError, match="only a k0s controller"):
        await engine.expel("node-a")


def test_a_worker_is_not_matched_to_an_etcd_member_of_the_same_name() -> None:
    known = (Member("host-1", "10.1.0.1"),)
    worker = ClusterNode("host-1", ("10.1.0.7",))
    assert member_of(known, "host-1", worker) is None
    assert member_of(known, "host-1", ClusterNode("host-1", (), is_control_plane=True)) == known[0]
    assert member_of(known, "other", ClusterNode("other", ("10.1.0.1",))) == known[0]  # it began as a worker


async def test_removal_without_the_k0s_binary_fails_and_keeps_the_saved_state(tmp_path: Path) -> None:
    Disk(HOME, tmp_path).remember(service="", data_directory=DATA_DIRECTORY)
    (tmp_path / "var/lib/k0s/pki").mkdir(parents=True)
    with pytest.raises(EngineError, match="Put k0s back"):
        await K0sEngine(root=tmp_path).remove()
    assert Disk(HOME, tmp_path).state().data_directory == DATA_DIRECTORY


@pytest.mark.thorough
@pytest.mark.system
async def test_a_removed_controller_can_rejoin_a_three_controller_cluster(machine: Make) -> None:
    await check_node_removal(machine)


@pytest.mark.system
@pytest.mark.thorough
async def test_removing_an_unknown_node_succeeds(machine: Make) -> None:
    await check_unknown_node_removal(machine("first"))


async def _members(machine: Any) -> list[str]:
    program = str(machine.root / "usr/local/bin/k0s")
    return sorted(member.name for member in await members(program, str(machine.root / "var/lib/k0s")))


@pytest.mark.system
@pytest.mark.parametrize("arguments", [(), ("--enable-worker=false",)], ids=["with a kubelet", "without one"])
@pytest.mark.thorough
async def test_a_removed_controller_leaves_etcd(arguments: tuple[str, ...], machine: Make) -> None:
    first, second = machine("first"), machine("second")
    engine, join = await begun(first)
    joining = await joined(second, Role.HA, join, *arguments)
    assert await _members(first) == ["first", "second"]
    await engine.expel("second")
    assert await _members(first) == ["first"]
    await reached(joining, EngineState.FAILED)
    assert (await reached(engine, EngineState.READY)).nodes == ("first",)
    await second.engine().remove()
    assert not (second.root / "var/lib/k0s").exists()


@pytest.mark.system
async def test_a_drain_blocked_by_a_disruption_budget_deletes_nothing(machine: Make) -> None:
    first = await check_budget(machine, Role.HA, f"--labels={BUDGET}=web")
    assert await _members(first) == ["first", "second"]


@pytest.mark.system
@pytest.mark.thorough
async def test_a_dead_worker_is_removed_once_kubernetes_marks_it_not_ready(machine: Make) -> None:
    await check_dead_node_removal(machine, _kubectl)


def _kubectl(machine: Any) -> Kubectl:
    program, admin = machine.root / "usr/local/bin/k0s", machine.root / "var/lib/k0s/pki/admin.conf"
    return Kubectl((str(program), "kubectl", f"--kubeconfig={admin}"))
