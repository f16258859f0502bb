"""The memory reserve in k3s' arguments. A fake supervisor records the restarts."""

from dataclasses import replace

import pytest
from kairos_engine_k3s import AgentSettings, K3sEngine, ServerSettings

from kairos_core import Attachment, Join, NodePlan, Role, SecretStr
from kairos_sdk.engine.memory_reserve import ReserveSettings
from kairos_testing.supervisors import FakeSupervisor

MASTER = NodePlan(Role.MASTER, "a", Attachment(), cluster_token=SecretStr("secret"))
WORKER = NodePlan(Role.WORKER, "a", Attachment(), join=Join("https://10.1.0.2:6443", SecretStr("secret")))
DROP_INS = "var/lib/rancher/k3s/agent/etc/kubelet.conf.d"
OWN = "systemReserved: {memory: 1Gi}"


class Machine:
    def __init__(self, root):
        self.root = root
        self.supervisor = FakeSupervisor()
        self.write("usr/local/bin/k3s", "#!/bin/sh\necho 'k3s version v1.36.3+k3s1 (0)'").chmod(0o755)
        self.write("proc/meminfo", "MemTotal: 3884000 kB\n")

    def write(self, name, text):
        file = self.root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def engine(self, enabled=None, **block):
        settings = ServerSettings(**block), AgentSettings(**block), ReserveSettings(enabled=enabled)
        return K3sEngine(*settings, root=self.root, supervisor=self.supervisor)

    async def reserves(self, plan, **settings):
        """Apply a plan with a new engine, and return the reserves in the service's command."""
        await self.engine(**settings).apply(plan)
        [unit] = (self.root / "etc/units").iterdir()
        return [word for word in unit.read_text().split() if "reserved" in word]


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


async def test_a_worker_keeps_its_reserve_without_a_restart_and_gets_more_as_a_master(machine):
    for _ in range(2):
        assert await machine.reserves(WORKER) == ["--kubelet-arg=system-reserved=memory=640Mi"]
    assert machine.supervisor.orders() == ["restart k3s-agent", "start k3s-agent"]
    assert await machine.reserves(MASTER) == ["--kubelet-arg=system-reserved=memory=1280Mi"]


async def test_a_new_node_gets_no_reserve_in_a_cluster_without_one_unless_it_is_turned_on(machine):
    assert await machine.reserves(replace(WORKER, lacks_reserve=True)) == []
    assert await machine.reserves(WORKER) == [], "other masters change no running node"
    assert await machine.reserves(replace(WORKER, lacks_reserve=True), enabled=True)


async def test_a_node_keeps_its_reserve_in_a_cluster_without_one(machine):
    assert await machine.reserves(WORKER)
    assert await machine.reserves(replace(WORKER, lacks_reserve=True))
    assert machine.supervisor.orders() == ["restart k3s-agent", "start k3s-agent"]


async def test_an_existing_worker_has_a_note_and_gets_no_reserve_as_a_master(machine):
    machine.write("var/lib/kairos/engine_k3s/state.json", '{"files": [], "service": "k3s-agent"}')
    machine.write("var/lib/rancher/k3s/agent/kubelet.kubeconfig", "")
    assert await machine.reserves(WORKER) == []
    assert "memory-not-reserved" in [each.code for each in machine.engine().examine([MASTER, WORKER])]
    assert await machine.reserves(MASTER) == []
    assert await machine.reserves(MASTER, enabled=True)


@pytest.mark.parametrize(
    ("args", "files"),
    [
        (["--kubelet-arg", "eviction-hard=memory.available<300Mi"], {}),
        (["--kubelet-arg=--eviction-soft=memory.available<1Gi"], {}),
        ([], {"etc/rancher/k3s/config.yaml": "kubelet-arg: kube-reserved=memory=300Mi"}),
        ([], {"etc/rancher/k3s/config.yaml.d/a.yaml": "kubelet-arg+: [system-reserved=memory=300Mi]"}),
        ([], {f"{DROP_INS}/50-own.conf": OWN}),
        (["--data-dir=/data"], {"data/agent/etc/kubelet.conf.d/50-own.conf": OWN}),
        (["--kubelet-arg=config=/etc/own.yaml"], {"etc/own.yaml": OWN}),
        (["--kubelet-arg=config-dir", "--kubelet-arg=/etc/own"], {"etc/own/a.conf": OWN}),
        (["--disable-agent"], {}),
    ],
)
async def test_the_choice_of_the_user_wins_in_every_place(machine, args, files):
    for name, text in files.items():
        machine.write(name, text)
    assert await machine.reserves(MASTER, args=tuple(args)) == []


async def test_replaced_arguments_have_no_reserve(machine):
    assert await machine.reserves(MASTER, replace_args=True) == []


async def test_the_defaults_of_k3s_are_not_a_choice_of_the_user(machine):
    machine.write(f"{DROP_INS}/00-k3s-defaults.conf", "evictionHard: {imagefs.available: 5%, nodefs.available: 5%}")
    assert await machine.reserves(MASTER)


def test_the_preview_explains_the_reserve(machine):
    [step] = [each for each in machine.engine().preview(WORKER).steps if "reserved" in each.text]
    assert "keeps memory back from pods" in step.why
