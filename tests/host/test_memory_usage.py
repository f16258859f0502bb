"""Available memory and the kernel's kills are read from the machine and from cgroups of both versions."""

import subprocess
import sys

import pytest

from kairos_sdk.host.memory_usage import allocated_memory, available_memory, oom_kills

MACHINE = {"proc/meminfo": "MemTotal: 9 kB\nMemAvailable:      5 kB\n", "proc/vmstat": "pgfault 1\noom_kill 7\n"}
V2 = {
    "proc/self/cgroup": "0::/system.slice/kairos.service\n",
    "sys/fs/cgroup/system.slice/kairos.service/memory.max": "max\n",
    "sys/fs/cgroup/system.slice/kairos.service/memory.events": "oom 9\noom_kill 2\noom_group_kill 0\n",
    "sys/fs/cgroup/system.slice/memory.max": "1000\n",
    "sys/fs/cgroup/system.slice/memory.current": "900\n",
    "sys/fs/cgroup/system.slice/memory.stat": "file 500\nshmem 470\ninactive_file 20\nactive_file 10\n",
}
V1_IN_A_CONTAINER = {
    "proc/self/cgroup": "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n0::/\n",
    "sys/fs/cgroup/memory/memory.limit_in_bytes": "1000\n",
    "sys/fs/cgroup/memory/memory.usage_in_bytes": "800\n",
    "sys/fs/cgroup/memory/memory.stat": "active_file 1\ntotal_inactive_file 20\ntotal_active_file 10\n",
    "sys/fs/cgroup/memory/memory.oom_control": "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n",
}


@pytest.mark.parametrize(
    ("files", "available", "kills"),
    [
        ({}, None, 0),
        (MACHINE, 5120, 7),
        (MACHINE | V2, 130, 2),
        (MACHINE | V2 | {"sys/fs/cgroup/system.slice/memory.max": "99999\n"}, 5120, 2),
        (MACHINE | V1_IN_A_CONTAINER, 230, 3),
    ],
    ids=["unknown", "no cgroup", "limit of a parent", "high limit", "cgroup v1"],
)
def test_the_tightest_limit_and_the_nearest_counter_apply(tmp_path, files, available, kills):
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert (available_memory(tmp_path), oom_kills(tmp_path)) == (available, kills)


def test_a_process_counts_until_it_has_exited():
    program = "held = b'x' * 30_000_000; print(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        assert 30_000_000 < allocated_memory(child.pid) < 60_000_000
        child.communicate(b"\n")
    assert allocated_memory(child.pid) == 0
