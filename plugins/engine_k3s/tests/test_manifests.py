"""Tests of deploying network plugins' manifests. Like real k3s, the fake k3s keeps a deleted manifest's objects."""

from __future__ import annotations

import asyncio
import json
import stat
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from kairos_engine_k3s import AgentSettings, ServerSettings
from kairos_engine_k3s.launch import launch_of
from kairos_engine_k3s.manifests import EMPTY, emptied_files

from kairos_core import Attachment, Join, Manifest, NodePlan, Role
from kairos_sdk.service.definition import File
from kairos_sdk.service.supervisor import run_program
from kairos_testing.machines import begun, joined

Make = Callable[[str], Any]  # a Machine of conftest.py
VIP = Manifest("kubevip.yaml", "kind: DaemonSet\nmetadata: {name: vip, namespace: kube-system}\n")
OF_K3S = ("HelmChart/", "ClusterRoleBinding//kube-apiserver-")
DEPLOYED = ["DaemonSet/kube-system/vip"]
MANIFESTS, PODS = "var/lib/rancher/k3s/server/manifests", "var/lib/rancher/k3s/agent/pod-manifests"


def test_only_obsolete_manifests_in_the_current_deploy_directory_are_emptied() -> None:
    made = ["/etc/k3s.service", *(f"/{place}/server/manifests/{name}" for place in ("k3s", "old") for name in "ab")]
    wanted = (File(made[1], "kind: Pod"),)
    assert emptied_files([*made, "/k3s/agent/pod-manifests/c"], wanted, "/k3s") == (File(made[2], EMPTY),)


@pytest.mark.parametrize(
    ("arguments", "port"), [((), 6443), (("--https-listen-port=7443",), 7443), (("--supervisor-port=9345",), 6443)]
)
def test_the_api_server_port_is_filled_into_a_manifest_template(arguments: tuple[str, ...], port: int) -> None:
    naming = Manifest("a.yaml", "port: 6443", template=f"port: {Manifest.PORT}")
    given = NodePlan(Role.MASTER, "a", Attachment(manifests=(naming, VIP)))
    launch = launch_of(given, ServerSettings(args=arguments), AgentSettings())
    assert [file.content for file in launch.manifests] == [f"port: {port}", VIP.content]


@pytest.mark.parametrize(
    ("settings", "path"),
    [
        ({}, "/etc/rancher/k3s/k3s.yaml"),
        ({"args": ["--write-kubeconfig=/etc/admin.yaml"]}, "/etc/admin.yaml"),
        ({"env": {"K3S_KUBECONFIG_OUTPUT": "/etc/admin.yaml"}}, "/etc/admin.yaml"),
    ],
)
def test_the_kubeconfig_path_is_filled_into_a_manifest_template(settings: dict[str, Any], path: str) -> None:
    pod = Manifest("a.yaml", "", static_pod=True, template=f"path: {Manifest.KUBECONFIG}")
    given = NodePlan(Role.MASTER, "a", Attachment(manifests=(pod,)))
    (file,) = launch_of(given, ServerSettings.checked(settings), AgentSettings()).manifests
    assert file.content == f"path: {path}"


def plan(machine: Any, *manifests: Manifest, role: Role = Role.CLUSTER_INIT, join: Join | None = None) -> NodePlan:
    given: NodePlan = machine.plan(role, join)
    return replace(given, attachment=replace(given.attachment, manifests=manifests))


async def become(machine: Any, expected: list[str]) -> None:
    """Wait until the cluster's k3s AddOn resources own the given Kubernetes objects, besides k3s' own."""
    program = str(machine.root / "usr/local/bin/k3s")
    for _ in range(100):
        _, found = await run_program(program, "kubectl", "get", "--raw", "/stand-in/objects")
        if [each for each in json.loads(found) if not each.startswith(OF_K3S)] == expected:
            return
        await asyncio.sleep(0.1)
    raise AssertionError(f"the cluster has {found.strip()}, not {expected}")


@pytest.mark.system
async def test_removing_a_manifest_deletes_its_objects_without_restarting_k3s(machine: Make) -> None:
    a = machine("a")
    a.write({f"{MANIFESTS}/mine.yaml": "kind: Service\n"})
    engine, _ = await begun(a)
    await engine.apply(plan(a, VIP))
    await become(a, [*DEPLOYED, "Service//"])
    pid, file = a.pid(), a.root / MANIFESTS / VIP.name
    assert (file.read_text(), stat.S_IMODE(file.stat().st_mode)) == (VIP.content, 0o600)
    await a.engine().apply(plan(a))
    await become(a, ["Service//"])
    await a.engine().apply(plan(a))
    assert file.read_text() == EMPTY, "the file stays empty for k3s' next start"
    assert a.pid() == pid
    await a.engine().apply(plan(a, VIP))
    await become(a, [*DEPLOYED, "Service//"])


@pytest.mark.system
async def test_switching_a_manifest_to_a_static_pod_deletes_its_deployed_objects(machine: Make) -> None:
    a = machine("a")
    engine, _ = await begun(a)
    await engine.apply(plan(a, VIP))
    await become(a, DEPLOYED)
    await engine.apply(plan(a, replace(VIP, static_pod=True)))
    await become(a, [])
    assert (a.root / PODS / VIP.name).exists()
    await engine.apply(plan(a))
    assert not (a.root / PODS / VIP.name).exists()


@pytest.mark.system
async def test_a_manifest_removed_from_all_masters_stays_deleted_after_restarts(machine: Make) -> None:
    first, second = machine("first"), machine("second")
    engine, join = await begun(first)
    joining = await joined(second, Role.HA, join)
    await engine.apply(plan(first, VIP))
    own = Manifest("own.yaml", "kind: Service\n")  # shows that the second master's files have been deployed
    await joining.apply(plan(second, VIP, own, role=Role.HA, join=join))
    await become(first, [*DEPLOYED, "Service//"])
    await engine.apply(plan(first))
    await become(second, ["Service//"])
    service = await joining.service()
    assert service
    await service.stop()
    await service.start()  # as after a reboot, before its agent has the new settings
    await become(first, [*DEPLOYED, "Service//"])
    await joining.apply(plan(second, role=Role.HA, join=join))
    await become(first, [])
