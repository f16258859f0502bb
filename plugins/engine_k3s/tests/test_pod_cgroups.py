"""The removal of the pods' cgroups, on imitations of /sys/fs/cgroup. tests/vm/test_real_k3s.py has systemd's part."""

from pathlib import Path

import pytest
from kairos_engine_k3s.pod_cgroups import remove_pod_cgroups


def create(root: Path, *cgroups: str) -> Path:
    top = root / "sys/fs/cgroup"
    for cgroup in cgroups:
        (top / cgroup).mkdir(parents=True)
    return top


@pytest.mark.parametrize("pod", ["kubepods/besteffort/pod1/container", "kubepods.slice/kubepods-pod1.slice"])
async def test_only_the_cgroups_of_pods_are_removed(tmp_path: Path, pod: str) -> None:
    top = create(tmp_path, pod, "system.slice/cron.service")
    await remove_pod_cgroups(tmp_path)
    assert sorted(each.name for each in top.rglob("*")) == ["cron.service", "system.slice"]


async def test_each_hierarchy_of_cgroup_v1_is_cleared_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    top = create(tmp_path, "memory/kubepods/pod1", "cpu,cpuacct/kubepods/pod1")
    (top / "cpu").symlink_to("cpu,cpuacct")
    await remove_pod_cgroups(tmp_path)
    assert list(top.glob("*/*")) == []
    assert caplog.messages == []


async def test_a_busy_cgroup_does_not_stop_the_removal_of_k3s(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    top = create(tmp_path, "kubepods/pod1")
    (top / "kubepods/pod1/process").touch()
    await remove_pod_cgroups(tmp_path)
    assert "cannot remove the cgroups of the pods" in caplog.text
