"""Tests of removing a node from the cluster. They use a shell script as k3s, or run the fake k3s as processes."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from kairos_engine_k3s import K3sEngine, removal
from kairos_engine_k3s.launch import HOME, KUBECONFIG

from kairos_core import Engine, EngineError, EngineState, Role
from kairos_sdk.engine.drain import Kubectl
from kairos_sdk.service.installed_files import Disk
from kairos_testing.expulsions import (
    check_budget,
    check_dead_node_removal,
    check_node_removal,
    check_unknown_node_removal,
)
from kairos_testing.k3s.kubectl import BUDGET
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.machines import begun, joined, knows, reached

Make = Callable[[str], Any]  # a Machine of conftest.py

NODE = {
    "metadata": {"name": "worker", "labels": {}},
    "status": {"conditions": [{"type": "Ready", "status": "True"}]},
}


@dataclass
class Server:
    """A server whose k3s is a script that records its kubectl calls."""

    root: Path

    def __post_init__(self) -> None:
        Disk(HOME, self.root).remember(service="k3s", kubeconfig=KUBECONFIG)
        self.answer(NODE)

    def answer(self, node: Any, *, drain: str = "exit 0", delete: str = "exit 0", patch: str = "exit 1") -> None:
        """Make `kubectl get` return this node, and the other verbs run the given shell commands."""
        program = self.root / "usr/local/bin/k3s"
        program.parent.mkdir(parents=True, exist_ok=True)
        (self.root / "node").write_text(json.dumps(node) if node else "")
        program.write_text(
            f'#!/bin/sh\nshift 2\nprintf "%s\\n" "$*" >> {self.root}/runs\n'
            """test "$2" != pods || exec echo '{"items": []}'\n"""
            f"case $1 in get) cat {self.root}/node;; drain) {drain};; delete) {delete};; patch) {patch};; esac\n"
        )
        program.chmod(0o755)

    @property
    def verbs(self) -> list[str]:
        return [" ".join(line.split()[:-1]) for line in (self.root / "runs").read_text().splitlines()]


@pytest.fixture
def server(tmp_path: Path) -> Server:
    return Server(tmp_path)


async def test_a_node_can_be_removed_before_the_engine_is_configured(server: Server) -> None:
    await K3sEngine(root=server.root).expel("worker")
    assert server.verbs == [
        "get node worker --ignore-not-found --output=json",
        "get pods --all-namespaces --field-selector=spec.nodeName=worker",
        "drain worker --ignore-daemonsets --delete-emptydir-data --force",
        "delete node worker --ignore-not-found --wait=true",
    ]


async def test_a_stuck_master_node_is_force_deleted_only_after_etcd_removes_its_finalizer(server: Server) -> None:
    master = NODE | {"metadata": {"name": "a", "labels": {"node-role.kubernetes.io/control-plane": "true"}}}
    released = server.root / "released"
    server.answer(master, delete=f"test -e {released}")  # the patch's test fails: etcd's finalizer is still there
    with pytest.raises(EngineError, match="is stuck in deletion"):
        await K3sEngine(root=server.root).expel("a")
    server.answer(master, delete=f"test -e {released}", patch=f": >{released}")
    await K3sEngine(root=server.root).expel("a")
    assert '"op": "test", "path": "/metadata/finalizers", "value": ["wrangler.cattle.io/node"]' in server.verbs[-2]


class Members:
    """An etcd with a member at 10.0.0.N for the Nth name."""

    def __init__(self, *names: str) -> None:
        self.listed = [removal.Member(at, name, frozenset({f"10.0.0.{at}"})) for at, name in enumerate(names, 1)]

    async def list_members(self) -> list[removal.Member]:
        return list(self.listed)

    async def remove(self, member: removal.Member) -> None:
        self.listed.remove(member)


def node_at(name: str, address: str) -> dict[str, Any]:
    metadata = {"name": name, "labels": {"node-role.kubernetes.io/control-plane": "true"}}
    return {"metadata": metadata, "status": {"addresses": [{"type": "InternalIP", "address": address}]}}


async def test_a_member_that_has_outlived_its_node_is_removed_but_no_namesake(server: Server) -> None:
    nodes = json.dumps({"items": [node_at("pi-2", "10.0.0.2")]})
    (server.root / "usr/local/bin/k3s").write_text(f"#!/bin/sh\ntest $4 != nodes || echo '{nodes}'\n")
    etcd = Members("pi-6c27000d", "pi-0badf00d", "pi-3-6c27000d", "nuc-6c27000d")
    await removal.remove_node(await K3sEngine(root=server.root).drainer(), etcd, "pi")
    assert [each.id for each in etcd.listed] == [2, 3, 4]


async def test_a_deletion_does_not_wait_for_the_leader_once_the_member_is_gone(server: Server, monkeypatch) -> None:
    monkeypatch.setattr(removal, "LOOK_AT_DELETION", 0.05)
    released = server.root / "released"
    wait = f"until test -e {released}; do sleep 0.05; done"
    server.answer(node_at("a", "10.0.0.9"), delete=wait, patch=f": >{released}")
    await removal.remove_node(await K3sEngine(root=server.root).drainer(), Members("b-6c27000d"), "a")
    assert [verb.split()[0] for verb in server.verbs[:5]] == ["get", "get", "drain", "delete", "patch"]


async def test_removing_a_missing_node_does_nothing(server: Server) -> None:
    server.answer(None)
    await K3sEngine(root=server.root).expel("worker")
    assert [verb.split()[0] for verb in server.verbs] == ["get"]


async def test_a_node_that_cannot_be_drained_is_not_deleted(server: Server) -> None:
    server.answer(NODE, drain="echo error: no >&2; exit 1")
    with pytest.raises(EngineError, match="worker cannot be drained: no"):
        await K3sEngine(root=server.root).expel("worker")
    assert [verb.split()[0] for verb in server.verbs] == ["get", "get", "drain", "get"]


async def test_a_k3s_agent_cannot_remove_a_node(server: Server) -> None:
    Disk(HOME, server.root).remember(service="k3s-agent", kubeconfig="")
    with pytest.raises(EngineError, match="only a k3s server"):
        await K3sEngine(root=server.root).expel("worker")


@pytest.mark.system
async def test_a_removed_server_can_rejoin_a_three_server_cluster(machine: Make) -> None:
    await check_node_removal(machine)


@pytest.mark.system
async def test_removing_an_unknown_node_succeeds(machine: Make) -> None:
    await check_unknown_node_removal(machine("first"))


async def _members(machine: Any) -> list[str]:
    """Return the etcd members that a server reports."""
    asked = await asyncio.create_subprocess_exec(
        machine.root / "usr/local/bin/k3s", "kubectl", "get", "--raw", "/stand-in/members",
        stdout=asyncio.subprocess.PIPE,
    )  # fmt: skip
    output, _ = await asked.communicate()
    return sorted(json.loads(output))


async def _pair(first: Any, second: Any) -> tuple[Engine, Engine]:
    """Start a first master and one that joins it."""
    engine, join = await begun(first)
    joining = await joined(second, Role.HA, join)
    assert await _members(first) == ["first", "second"]
    return engine, joining


@pytest.mark.system
async def test_a_removed_server_leaves_etcd_and_its_data_is_deleted(machine: Make) -> None:
    first, second = machine("first"), machine("second")
    engine, joining = await _pair(first, second)
    await engine.expel("second")
    assert await _members(first) == ["first"]
    await joining.remove()
    assert (await reached(engine, EngineState.READY)).nodes == ("first",)
    assert not (second.root / "var/lib/rancher/k3s").exists()


async def _says(engine: Engine, words: str) -> None:
    """Wait until an engine has failed with these words in its message."""

    async def attempt() -> None:
        status = await engine.status()
        if status.state is not EngineState.FAILED or words not in status.message:
            raise LabError(f"{status.state}: {status.message}")

    await eventually(attempt, 60)


async def _restart_removed(engine: Engine) -> None:
    """Wait until a master reports that it was removed, and follow its advice."""
    await _says(engine, "this master was removed from etcd. To let it join again: kairos engine restart")
    service = await engine.service()
    await service.stop()
    await service.start()


def _begun(machine: Any) -> int:
    """Return how many times k3s has backed up its etcd data because its etcd member was removed."""
    return len(list((machine.root / "var/lib/rancher/k3s/server/db").glob("etcd-backup-*")))


@pytest.mark.system
async def test_a_first_master_whose_node_was_deleted_says_so_and_rejoins_at_its_restart(machine: Make) -> None:
    first, second = machine("first"), machine("second")
    engine, joining = await _pair(first, second)
    pid = first.pid()
    safe = replace(first.plan(Role.CLUSTER_INIT), rejoin=f"https://127.0.0.1:{second.port}")
    await engine.apply(safe)
    assert first.pid() == pid, "k3s is not restarted"
    await joining.expel("first")
    await _restart_removed(engine)  # without a new plan
    await knows(joining, "first", "second")
    assert _begun(first) == 1
    assert await _members(second) == ["first", "second"]
    assert (await reached(engine, EngineState.READY)).nodes == ("first", "second"), "it is the same cluster"
    token = (first.root / "var/lib/rancher/k3s/server/token").read_text().strip()
    environment = (first.root / "etc/rancher/k3s/k3s.env").read_text()
    assert token.startswith("K10")
    assert token in environment, "it shows the token to this cluster alone"
    pid = first.pid()
    await first.engine().apply(first.plan(Role.CLUSTER_INIT))  # a restarted agent that sees no peers yet
    assert first.pid() == pid
    await joining.expel("first")
    await _restart_removed(engine)
    await knows(joining, "first", "second")
    assert _begun(first) == 2
    assert await _members(second) == ["first", "second"], "still no second cluster"


@pytest.mark.system
async def test_a_deleted_first_master_waits_until_it_knows_another_master(machine: Make) -> None:
    """k3s refuses to start without --server. Older releases created a second cluster (k3s#13623)."""
    first, second = machine("first"), machine("second")
    engine, joining = await _pair(first, second)
    await joining.expel("first")
    await _restart_removed(engine)
    await _says(engine, "tombstone file has been detected")
    assert await _members(second) == ["second"]
    await (await engine.service()).stop()
    shutil.rmtree(first.root / "var/lib/rancher/k3s/server/db")
    with pytest.raises(EngineError, match=r"its data in .* is gone"):
        await engine.apply(first.plan(Role.CLUSTER_INIT))
    await engine.apply(replace(first.plan(Role.CLUSTER_INIT), rejoin=f"https://127.0.0.1:{second.port}"))
    await knows(joining, "first", "second")


@pytest.mark.system
async def test_a_master_that_has_lost_its_data_says_that_its_old_member_must_go(machine: Make) -> None:
    first, second = machine("first"), machine("second")
    _, joining = await _pair(first, second)
    service = await joining.service()
    await service.stop()
    shutil.rmtree(second.root / "var/lib/rancher/k3s/server/db")
    (second.root / "var/lib/rancher/k3s/server/db").mkdir()
    await service.start()
    await _says(joining, "kubectl delete node NAME")


@pytest.mark.system
async def test_a_drain_blocked_by_a_disruption_budget_deletes_nothing(machine: Make) -> None:
    await check_budget(machine, Role.WORKER, f"--node-label={BUDGET}=web")


@pytest.mark.system
async def test_a_dead_node_is_removed_once_kubernetes_marks_it_not_ready(machine: Make) -> None:
    sooner = "--kube-controller-manager-arg=node-monitor-grace-period=1.5s"
    await check_dead_node_removal(machine, _kubectl, sooner)


def _kubectl(machine: Any) -> Kubectl:
    program, admin = machine.root / "usr/local/bin/k3s", machine.root / KUBECONFIG.lstrip("/")
    return Kubectl((str(program), "kubectl", f"--kubeconfig={admin}"))


@pytest.mark.system
async def test_a_removed_node_does_not_register_again_until_it_restarts(machine: Make) -> None:
    first, worker = machine("first"), machine("worker")
    engine, join = await begun(first)
    joining = await joined(worker, Role.WORKER, join)
    await engine.expel("worker")
    await asyncio.sleep(2.5)  # two heartbeats
    assert (await engine.status()).nodes == ("first",)
    service = await joining.service()
    await service.stop()
    await service.start()
    await knows(engine, "first", "worker")
