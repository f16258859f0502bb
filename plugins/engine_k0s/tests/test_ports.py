"""The ports that k0s needs, and conflicts with other processes."""

from __future__ import annotations

import os
import socket
from dataclasses import replace
from pathlib import Path

import pytest
from kairos_engine_k0s import ControllerSettings, K0sEngine, WorkerSettings
from kairos_engine_k0s.launch import HOME, launch_of
from kairos_engine_k0s.ports import ports_of
from kairos_engine_k0s.preview import showable

from kairos_core import Attachment, Inbound, Join, NodePlan, Role, SecretStr, Severity
from kairos_sdk.service.installed_files import Disk

JOIN = Join("https://<the address of a master>:6443", SecretStr("(not known yet)"))
MASTER = NodePlan(Role.MASTER, "a", Attachment(), cluster_token=SecretStr("x"))
WORKER = NodePlan(Role.WORKER, "a", Attachment(), join=JOIN)
EVERYTHING = [2379, 2380, 6443, 8132, 9443, 10250]


def numbers(plan: NodePlan, **settings: object) -> list[int]:
    controller = ControllerSettings.checked(settings)
    worker = WorkerSettings.checked({name: value for name, value in settings.items() if name == "args"})
    return sorted(port.number for port in ports_of(launch_of(showable(plan), controller, worker)))


@pytest.mark.parametrize("role", [Role.MASTER, Role.CLUSTER_INIT, Role.HA])
def test_a_master_needs_the_controller_and_kubelet_ports(role: Role) -> None:
    plan = replace(MASTER, role=role, join=JOIN if role is Role.HA else None)
    assert numbers(plan) == EVERYTHING


def test_a_worker_needs_only_the_kubelet_port() -> None:
    assert numbers(WORKER) == [10250]
    assert numbers(WORKER, args=("--kubelet-extra-args=--port=11250",)) == [11250]


def test_the_required_ports_depend_on_the_datastore_and_k0s_config() -> None:
    without = [6443, 8132, 9443, 10250]
    assert numbers(replace(MASTER, datastore=SecretStr("mysql://db/k0s"))) == without
    assert numbers(MASTER, args=("--single",)) == [2379, 2380, 6443, 10250]
    moved = {"spec": {"api": {"port": 7443, "k0sApiPort": 7944}, "konnectivity": {"agentPort": 7132}}}
    assert numbers(MASTER, config=moved) == [2379, 2380, 7132, 7443, 7944, 10250]


def test_the_firewall_advice_lists_node_ports_and_cluster_cidrs() -> None:
    engine = K0sEngine(ControllerSettings(config={"spec": {"api": {"port": 7443}}}))
    ranges = ("10.244.0.0/16", "10.96.0.0/12")
    ports = ("7443/tcp", "9443/tcp", "8132/tcp", "2380/tcp", "10250/tcp", "179/tcp")
    assert engine.preview(MASTER).inbound == Inbound(ports, ranges, ("7443/tcp", "9443/tcp"))
    assert engine.preview(WORKER).inbound == Inbound(("10250/tcp", "179/tcp"), ranges, ())
    calico = K0sEngine(ControllerSettings(config={"spec": {"network": {"provider": "calico"}}}))
    assert calico.preview(WORKER).inbound.ports == ("10250/tcp", "4789/udp")


def test_doctor_reports_port_conflicts_only_for_roles_this_node_can_have(tmp_path: Path) -> None:
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        held.listen()
        (tmp_path / "proc").symlink_to("/proc")
        config = {"spec": {"api": {"port": held.getsockname()[1]}}}
        engine = K0sEngine(ControllerSettings(config=config), root=tmp_path)
        found = engine.examine([MASTER, WORKER])[-1]
        assert (found.check, found.verdict) == ("Kubernetes ports", Severity.WRONG)
        assert f"(process {os.getpid()})" in found.message
        Disk(HOME, tmp_path).remember(service="k0sworker")
        assert f"(process {os.getpid()})" not in engine.examine([MASTER, WORKER])[-1].message
