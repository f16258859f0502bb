"""The memory reserve in k0s' arguments. A fake supervisor records the restarts."""

import json
import re
from dataclasses import replace

import pytest
from kairos_engine_k0s import ControllerSettings, K0sEngine, WorkerSettings
from kairos_engine_k0s.health import HealthChecker

from kairos_core import Attachment, EngineState, EngineStatus, Join, NodePlan, Role, SecretStr
from kairos_testing.supervisors import FakeSupervisor

MASTER = NodePlan(Role.MASTER, "a", Attachment(node_ip="10.1.0.7"))
OWN = {"systemReserved": {"memory": "1Gi"}}


class Machine:
    def __init__(self, root):
        self.root = root
        self.supervisor = FakeSupervisor()
        self.write("usr/local/bin/k0s", "").chmod(0o755)
        self.write("proc/meminfo", "MemTotal: 3884000 kB\n")

    def write(self, name, text):
        file = self.root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def engine(self, *args, profiles=()):
        controller = ControllerSettings(args=args, config={"spec": {"workerProfiles": list(profiles)}})
        return K0sEngine(controller, WorkerSettings(args=args), root=self.root, supervisor=self.supervisor)

    def reserves(self):
        [unit] = (self.root / "etc/units").iterdir()
        return re.findall(r"--\w+-reserved=\S+", unit.read_text())


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


@pytest.fixture
def worker(make_token):
    token = make_token("kubelet-bootstrap", "https://10.1.0.2:6443")
    return NodePlan(Role.WORKER, "a", Attachment(), join=Join("https://10.1.0.2:6443", SecretStr(token)))


async def test_a_controller_keeps_its_reserve_without_a_restart(machine):
    for _ in range(2):
        await machine.engine().apply(MASTER)
    assert machine.reserves() == ["--system-reserved=memory=1280Mi"]
    assert machine.supervisor.orders() == ["restart k0scontroller", "start k0scontroller"]


async def test_the_reserve_is_merged_with_the_kubelet_arguments_of_the_user(machine, worker):
    await machine.engine("--kubelet-extra-args=--system-reserved=cpu=1").apply(worker)
    assert machine.reserves() == ["--system-reserved=cpu=1", "--kube-reserved=memory=640Mi"]
    await machine.engine("--kubelet-extra-args=--kube-reserved=memory=1Gi").apply(worker)
    assert machine.reserves() == ["--kube-reserved=memory=1Gi"]


async def test_an_existing_node_gets_only_a_note(machine):
    machine.write("var/lib/kairos/engine_k0s/state.json", '{"files": [], "service": "k0scontroller"}')
    machine.write("var/lib/k0s/kubelet.conf", "")
    await machine.engine().apply(MASTER)
    assert machine.reserves() == []
    assert "memory-not-reserved" in [each.code for each in machine.engine().examine([MASTER])]


@pytest.mark.parametrize(
    ("name", "args", "is_used"), [("default", [], True), ("big", ["--profile=big"], True), ("big", [], False)]
)
async def test_the_worker_profile_of_the_node_replaces_the_reserve(machine, worker, name, args, is_used):
    for plan in (MASTER, worker):
        await machine.engine(*args, profiles=[{"name": name, "values": OWN}]).apply(plan)
        assert bool(machine.reserves()) != is_used


async def test_a_worker_drops_its_reserve_when_the_profile_from_the_cluster_has_one(machine, worker, monkeypatch):
    health = HealthChecker.health

    async def ready(*arguments):
        return replace(await health(*arguments), status=EngineStatus(EngineState.READY))

    monkeypatch.setattr(HealthChecker, "health", ready)  # no kubelet runs here
    engine = machine.engine()
    await engine.apply(worker)
    assert machine.reserves()
    profile = {"name": "default", "data": {"kubeletConfiguration": json.dumps(OWN)}}
    machine.write("var/lib/k0s/worker-profile.yaml", json.dumps(profile))
    for _ in range(2):
        await engine.status()
    assert machine.reserves() == []
    assert machine.supervisor.orders() == ["restart k0sworker"] * 2
