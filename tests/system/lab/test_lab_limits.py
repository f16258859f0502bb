"""The limits of a small machine, measured by programs on it."""

import time

import pytest

from kairos_testing.lab import Lab, LabError
from kairos_testing.lab.limits import limit_cpu, limit_disk, limit_memory, show_memory

pytestmark = pytest.mark.system

MB = 1 << 20
SHARE_OF_A_CORE = """
import time
began, used = time.monotonic(), time.process_time()
while time.monotonic() < began + 1: pass
print((time.process_time() - used) / (time.monotonic() - began))
"""


async def cut_power(machine):
    await machine.power_off()
    await machine.power_on()


async def seconds_of(machine, *command):
    began = time.monotonic()
    await machine.run(*command)
    return time.monotonic() - began


async def test_a_slow_cpu_stays_slow_after_a_power_cut():
    async with Lab(1, containers=True) as lab:
        [machine] = lab.machines
        await limit_cpu(machine, 0.2)
        await cut_power(machine)
        assert float((await machine.run("python", "-c", SHARE_OF_A_CORE)).stdout) < 0.25


async def test_a_process_beyond_the_latest_memory_limit_is_killed():
    async with Lab(1, containers=True) as lab:
        [machine] = lab.machines
        await limit_memory(machine, 500 * MB)
        await limit_memory(machine, 100 * MB)
        await cut_power(machine)
        await machine.run("python", "-c", f"b'x' * {50 * MB}")
        assert (await machine.run("python", "-c", f"b'x' * {150 * MB}", check=False)).code in (-9, 137)


@pytest.mark.parametrize("kind", ["containers", "systemd"])
async def test_a_slow_disk_keeps_its_files_and_its_speed_over_a_power_cut(kind):
    async with Lab(1, **{kind: True}) as lab:
        [machine] = lab.machines
        machine.path("/etc/before").write_text("kept")
        await limit_disk(machine, 10 * MB)
        write = ("dd", "if=/dev/zero", "of=/var/lib/kairos/file", "bs=1M", "count=15", "conv=fsync")
        assert await seconds_of(machine, *write) > 1
        await cut_power(machine)
        assert machine.path("/etc/before").read_text() == "kept"
        assert await seconds_of(machine, "dd", "if=/var/lib/kairos/file", "of=/dev/null", "bs=1M", "iflag=direct") > 1


async def test_meminfo_shows_the_latest_sizes_after_a_power_cut():
    async with Lab(1) as lab:
        [machine] = lab.machines
        await show_memory(machine, 2000 * MB, 1500 * MB)
        await show_memory(machine, 1000 * MB, 80 * MB)
        await cut_power(machine)
        lines = (await machine.run("cat", "/proc/meminfo")).stdout.splitlines()
        shown = {line.split()[0]: int(line.split()[1]) for line in lines}
        assert (shown["MemTotal:"], shown["MemAvailable:"]) == (1000 * 1024, 80 * 1024)
        assert "SwapTotal:" in shown


async def test_a_machine_in_the_cgroups_of_the_host_is_never_limited():
    async with Lab(1, rootless=True) as lab:
        for limit in (limit_cpu, limit_memory, limit_disk):
            with pytest.raises(LabError, match="node-1 has no cgroups of its own"):
                await limit(lab.machines[0], 1)
