"""Every engine waits for the disks that fstab mounts for its data, and keeps its hardware flags in another role."""

import subprocess
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from kairos_engine_k0s import ControllerSettings, K0sEngine, WorkerSettings
from kairos_engine_k3s import AgentSettings, K3sEngine, ServerSettings
from kairos_engine_kubeadm.engine import KubeadmEngine

from kairos_core import Attachment, EngineError, Join, NodePlan, Role, SecretStr, Snapshot
from kairos_sdk.engine.data_mounts import DataMounts
from kairos_sdk.host import fstab
from kairos_sdk.service.definition import Home, Service
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.openrc import format_script
from kairos_sdk.service.systemd import Systemd
from kairos_testing.supervisors import FakeSupervisor

HOME = Home("/var/lib/kairos/engine", "/etc/engine")
MASTER = NodePlan(Role.MASTER, "a", Attachment(node_ip="10.1.0.7"), cluster_token=SecretStr("abcdef"))
WORKER = replace(MASTER, role=Role.WORKER, cluster_token=None, join=Join("https://10.1.0.2:6443", SecretStr("t")))
K3S = "/var/lib/rancher/k3s"


class Machine(FakeSupervisor):
    """A directory with an fstab and a list of mounts, and programs that never run."""

    def __init__(self, root, monkeypatch):
        super().__init__()
        self.root, self.disk, self.is_plugged_in = root, Disk(HOME, root), False
        monkeypatch.setattr(fstab, "MOUNTS", root / "mounts")
        self.write("/mounts", "/dev/sda / ext4 rw 0 0\n")
        for name in ("k3s", "k0s", "kubeadm", "kubelet", "kubectl", "ip", "nft"):
            self.write(f"/usr/local/bin/{name}", '#!/bin/sh\necho "k3s version v1.34.1+k3s1 (a562d090)"\n').chmod(0o755)

    def write(self, name, text=""):
        file = self.disk.path(name)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def list_in_fstab(self, point, options="nofail"):
        self.disk.path(point).mkdir(parents=True, exist_ok=True)
        self.write("/etc/fstab", f"/dev/sda / ext4\n/dev/sdb {fstab.escaped(self.disk.path(point))} ext4 {options}\n")

    def set_mounted(self, point, kind="ext4"):
        self.write("/mounts", f"/dev/sdb {fstab.escaped(self.disk.path(point))} {kind} rw 0 0\n")

    async def mount(self, point):
        if not self.is_plugged_in:
            raise EngineError("mount: can't find the device")
        self.set_mounted("/" + str(Path(point).relative_to(self.root)))

    def k3s(self, masters=(), workers=()):
        return K3sEngine(ServerSettings(args=masters), AgentSettings(args=workers), root=self.root, supervisor=self)

    def k0s(self, masters=(), workers=()):
        settings = ControllerSettings(args=masters), WorkerSettings(args=workers)
        return K0sEngine(*settings, root=self.root, supervisor=self)

    def kubeadm(self):
        return KubeadmEngine(root=self.root, supervisor=self)

    def command_of(self, service):
        return self.disk.read(f"/etc/units/{service}").split()


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return Machine(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("name", "plan", "point"),
    [
        ("k3s", MASTER, K3S),
        ("k3s", WORKER, "/var/lib/rancher"),
        ("k3s", MASTER, f"{K3S}/server/db"),
        ("k3s", WORKER, f"{K3S}/storage"),
        ("k3s", WORKER, "/var/lib/kubelet"),
        ("k0s", MASTER, "/var/lib/k0s"),
        ("kubeadm", MASTER, "/var/lib/etcd"),
    ],
)
async def test_an_engine_writes_nothing_until_its_disk_is_mounted(machine, name, plan, point):
    machine.list_in_fstab(point)
    engine = getattr(machine, name)()
    finding = await engine.missing_disk(plan)
    assert (finding.code, finding.commands) == ("data-not-mounted", (f"mount {machine.disk.path(point)}",))
    with pytest.raises(EngineError, match=f"{point} is not mounted"):
        await engine.apply(plan)
    assert (list(machine.disk.path(point).iterdir()), machine.orders()) == ([], [])
    machine.is_plugged_in = True
    assert await engine.missing_disk(plan) is None


async def test_no_backup_is_restored_beneath_a_missing_mount(machine):
    machine.list_in_fstab(K3S)
    snapshot = Snapshot(engine="k3s", version="v1.34.1+k3s1", kind="sqlite", node_name="a", cluster_uid="u")
    with pytest.raises(EngineError, match="is not mounted"):
        await machine.k3s().datastore().check(snapshot, MASTER)


@pytest.mark.parametrize("point", [f"{K3S}/server/db/snapshots", f"{K3S}/agent/images", "/var/lib/rancher/k3"])
async def test_other_missing_mounts_do_not_stop_k3s(machine, point):
    machine.list_in_fstab(point)
    await machine.k3s().apply(MASTER)
    assert machine.orders() == ["restart k3s"]


async def test_k3s_keeps_running_beneath_an_outdated_line_in_fstab(machine):
    await machine.k3s().apply(WORKER)
    machine.disk.remove("/var/lib/kairos/engine_k3s/mounts")  # as after 0.7.0
    machine.write(f"{K3S}/agent/kubelet.kubeconfig")
    machine.list_in_fstab(K3S)
    for _ in range(2):
        await machine.k3s().apply(WORKER)
    assert machine.orders() == ["restart k3s-agent", "start k3s-agent", "start k3s-agent"]
    assert "data-beneath-mount" in [each.code for each in machine.k3s().examine([WORKER])]


async def test_old_files_beneath_a_mount_that_was_in_use_are_not_taken_for_the_data(machine):
    machine.list_in_fstab(K3S)
    machine.set_mounted(K3S)
    await machine.k3s().apply(WORKER)
    machine.write(f"{K3S}/agent/kubelet.kubeconfig")
    machine.set_mounted(K3S, "autofs")  # an automount whose disk is absent
    assert await machine.k3s().missing_disk(WORKER)
    machine.write("/etc/fstab")
    await machine.k3s().apply(WORKER)
    assert machine.orders() == ["restart k3s-agent", "start k3s-agent"]


async def test_a_disk_with_noauto_is_left_to_the_administrator(machine):
    machine.list_in_fstab("/my disk", "noauto")
    machine.is_plugged_in = True
    finding = await DataMounts(machine.disk, HOME, ["/my disk/k3s"]).obstacle(machine)
    assert finding.commands == (f"mount '{machine.root}/my disk'",)


async def test_a_directory_that_links_to_a_missing_disk_is_noticed(machine):
    machine.list_in_fstab("/mnt/ssd")
    machine.disk.path("/var/lib").mkdir(parents=True)
    machine.disk.path("/var/lib/rancher").symlink_to(machine.disk.path("/mnt/ssd/rancher"))
    assert "/mnt/ssd is not mounted" in (await machine.k3s().missing_disk(MASTER)).message


async def test_a_removal_says_that_the_data_on_a_missing_disk_stays(machine, caplog):
    await machine.k3s().apply(MASTER)
    machine.list_in_fstab("/var/lib/rancher")
    for file in machine.disk.path("/var/lib/rancher").iterdir():
        file.rename(machine.root / f"second-disk-{file.name}")
    await machine.k3s().remove()
    assert "the data and keys of Kubernetes on that disk stay" in caplog.text


def test_any_fstab_is_read_without_an_error(tmp_path):
    random = Random(1)
    pieces = ["/", "/a", "\\040", "\\", "\\000", "#", " ", "\t", "\n", "\r\n", "..", "noauto", "é", "\0", "none"]
    for _ in range(300):
        (tmp_path / "fstab").write_text("".join(random.choices(pieces, k=30)))
        for entry in fstab.entries_above(Path("/a/a b"), tmp_path / "fstab"):
            assert Path("/a/a b").is_relative_to(entry.point)


def test_the_init_system_checks_the_listed_mounts(tmp_path):
    listed = tmp_path / "mounts"
    service = Service("k3s", ("agent",), {}, mounts=str(listed))
    listed.write_text("/proc\n/my\\040disk\n")
    table = tmp_path / "fstab"
    check, wait = ((*service.mounts_command(waits=waits)[:-1], table) for waits in (False, True))
    assert subprocess.run(check, check=False).returncode == 0
    harmless = "\n/dev/a / ext4\n/dev/b none swap\n # /my\\040disk\nproc /proc/ proc\n/dev/c /other ext4\n/dev/d -x\n"
    for text, code in ((harmless, 0), (f"{harmless}/dev/e\t/my\\040disk/ ext4", 1)):
        table.write_text(text)
        assert subprocess.run(check, check=False, capture_output=True).returncode == code
    with subprocess.Popen(wait) as waiting:
        with pytest.raises(subprocess.TimeoutExpired):
            waiting.wait(0.2)
        table.write_text(harmless)
        assert waiting.wait(30) == 0
    assert str(listed) in format_script(service, "/bin/k3s", "/etc/k3s.env").partition("start_pre")[2]
    changed = set(Systemd().files(service, "/bin/k3s")) - set(Systemd().files(replace(service, mounts=""), "/bin/k3s"))
    assert [each.restarts for each in changed] == [False]


@pytest.mark.parametrize(
    ("name", "old", "database"), [("k3s", K3S, "server/db/state.db"), ("k0s", "/var/lib/k0s", "pki/ca.key")]
)
async def test_a_masters_previous_data_directory_is_named(machine, name, old, database):
    await getattr(machine, name)().apply(MASTER)
    machine.write(f"{old}/{database}")
    moved = getattr(machine, name)(masters=("--data-dir=/mnt/big",))
    with pytest.raises(EngineError, match=f"now set to /mnt/big, but the cluster's data is in {old}"):
        await moved.apply(MASTER)
    machine.disk.path("/mnt").mkdir()
    machine.disk.path(old).rename(machine.disk.path("/mnt/big"))
    await moved.apply(MASTER)


HARDWARE = ("--data-dir=/mnt/big", "--default-runtime=nvidia", "--kubelet-arg=cpu-manager-policy=static")


async def test_a_promoted_worker_keeps_only_the_flags_for_its_hardware(machine):
    workers = (*HARDWARE, "--kubelet-arg=max-pods=200", "--snapshotter=native")
    await machine.k3s(workers=workers).apply(WORKER)
    for _ in range(2):
        await machine.k3s(("--snapshotter=zfs",), workers).apply(MASTER)
        assert set(machine.command_of("k3s")) & {*workers, "--snapshotter=zfs"} == {*HARDWARE, "--snapshotter=zfs"}


async def test_a_master_that_never_was_a_worker_takes_no_flag_of_the_workers(machine):
    await machine.k3s(workers=HARDWARE).apply(MASTER)
    assert set(machine.command_of("k3s")).isdisjoint(HARDWARE)


async def test_a_demoted_master_keeps_its_flags_although_kubernetes_was_removed(machine):
    engine = machine.k3s(masters=HARDWARE)
    await engine.apply(MASTER)
    await engine.remove()
    await engine.apply(WORKER)
    assert set(HARDWARE) <= set(machine.command_of("k3s-agent"))


async def test_a_k0s_controller_keeps_its_data_directory_as_a_worker(machine):
    engine = machine.k0s(masters=("--data-dir=/mnt/big",))
    await engine.apply(MASTER)
    assert "--data-dir=/mnt/big" in [step.text for step in engine.preview(WORKER).steps]
