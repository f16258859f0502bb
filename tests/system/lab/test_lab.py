"""The lab: isolation between machines, fault injection and cleanup."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from kairos_testing.lab import Lab, LabError, Machine

pytestmark = pytest.mark.system
HERE = Path(__file__).parent

# Answers each line's port probe on multicast: what mDNS needs from the bridge.
LISTENER = """
import socket, struct
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
s.bind(("", 5353))
s.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP,
             socket.inet_aton("224.0.0.251") + socket.inet_aton("0.0.0.0"))
print("listening", flush=True)
print("from", s.recvfrom(100)[1][0], flush=True)
"""
SPEAKER = """
import socket
socket.socket(socket.AF_INET, socket.SOCK_DGRAM).sendto(b"x", ("224.0.0.251", 5353))
"""


async def answers(source: Machine, address: str) -> bool:
    """Flush the neighbour cache first: a lookup that began during a fault may fail after it, and drop the ping."""
    await source.run("ip", "neighbour", "flush", "all")
    return (await source.run("ping", "-n", "-c1", "-W2", address, check=False)).code == 0


async def is_cut(source: Machine, address: str) -> bool:
    return (await source.run("ping", "-n", "-c1", "-W0.4", address, check=False)).code != 0


async def two(lab: Lab) -> tuple[Machine, Machine]:
    return await lab.add("one"), await lab.add("two")


async def eventually(holds, seconds: float = 5.0) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"not within {seconds} s"
        await asyncio.sleep(0.02)


async def test_new_machines_reach_each_other_immediately_by_ipv4_and_ipv6(lab: Lab) -> None:
    one, two_ = await two(lab)
    assert await answers(one, two_.ipv4)
    assert await answers(two_, one.ipv6)
    assert await answers(one, f"fe80::{two_.link.host:x}%eth0")


async def test_multicast_crosses_the_linux_bridge_between_lab_machines(lab: Lab) -> None:
    one, two_ = await two(lab)
    listener = await one.start(sys.executable, "-c", LISTENER, log="listener")
    await eventually(lambda: "listening" in listener.last_lines())
    await two_.run(sys.executable, "-c", SPEAKER)
    assert await listener.wait(timeout=5) == 0
    assert f"from {two_.ipv4}" in listener.last_lines()


async def test_lab_machines_share_the_program_code_but_no_other_files(lab: Lab) -> None:
    one, two_ = await two(lab)
    for inside in ("/etc/kairos", "/etc/rancher", "/var/lib/kairos", "/var/lib/rancher", "/var/log", "/run", "/etc"):
        await one.run("touch", f"{inside}/kairos-lab-test")
        assert (await two_.run("test", "-e", f"{inside}/kairos-lab-test", check=False)).code == 1
        assert not Path(inside, "kairos-lab-test").exists()
    await one.run("sh", "-c", "touch ~/kairos-lab-test")
    assert (await two_.run("sh", "-c", "test -e ~/kairos-lab-test", check=False)).code == 1
    identities = [(await machine.run("cat", "/etc/machine-id")).stdout for machine in (one, two_)]
    assert len(set(identities)) == 2
    assert (await one.run("hostname")).stdout == "one\n"
    assert (await one.run("cat", "/etc/hostname")).stdout == "one\n"


async def test_a_machine_sees_only_its_own_processes_devices_and_sockets(lab: Lab) -> None:
    one, two_ = await two(lab)
    sleeper = await two_.start("sleep", "60")
    await sleeper.pid()
    processes = (await one.run("ps", "-eo", "args")).stdout
    assert "sleep" not in processes
    assert sorted((await one.run("ls", "/sys/class/net")).stdout.split()) == ["eth0", "lo"]
    assert (await one.run("test", "-d", "/run/systemd/system", check=False)).code == 1


async def test_a_lab_machine_inherits_no_environment_variables(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("EDGEVPNTOKEN", "leaked")
    one = await lab.add("one")
    assert "leaked" not in (await one.run("env")).stdout


async def test_temporary_files_are_deleted_with_the_machine(lab: Lab) -> None:
    one = await lab.add("one")
    made = (await one.run("mktemp")).stdout.strip()
    assert one.path(made).exists()
    assert not Path(made).exists()


async def test_the_host_gets_no_new_network_device(lab: Lab) -> None:
    before = sorted(os.listdir("/sys/class/net"))
    await two(lab)
    assert sorted(os.listdir("/sys/class/net")) == before


async def test_a_partition_blocks_both_directions_and_no_other_machines(lab: Lab) -> None:
    one, two_ = await two(lab)
    three = await lab.add("three")
    await lab.partition([one], [two_])
    assert await is_cut(one, two_.ipv4)
    assert await is_cut(two_, one.ipv6)
    assert await answers(one, three.ipv4)
    await lab.heal()
    assert await answers(one, two_.ipv4)
    assert await answers(two_, one.ipv6)


async def test_a_link_that_is_down_drops_all_packets_and_keeps_its_addresses(lab: Lab) -> None:
    one, two_ = await two(lab)
    await one.link.down()
    assert await is_cut(two_, one.ipv4)
    assert one.ipv6 in (await one.run("ip", "-6", "address", "show", "eth0")).stdout
    await one.link.up()
    assert await answers(two_, one.ipv4)
    assert await answers(one, two_.ipv6)


async def test_packet_loss_is_close_to_the_requested_rate(lab: Lab) -> None:
    one, two_ = await two(lab)
    assert await answers(one, two_.ipv4)  # so that no address has to be resolved over the lossy link
    await two_.link.loss(40)
    output = await one.run("ping", "-n", "-q", "-c500", "-i0.002", "-W1", two_.ipv4, check=False)
    received = int(output.stdout.partition(" received")[0].split()[-1])
    # 500 packets at 60 %: 300 expected, standard deviation 11. Allow six deviations.
    assert 234 < received < 366
    await two_.link.loss(0)
    assert await answers(one, two_.ipv4)


async def test_a_simulated_power_cut_kills_all_processes_but_keeps_the_disk(lab: Lab) -> None:
    one, two_ = await two(lab)
    await one.run("sh", "-c", "echo kept >/var/lib/kairos/file; echo lost >/run/file")
    sleeper = await one.start("sleep", "60")
    pid = await sleeper.pid()
    await one.power_off()
    assert not Path(f"/proc/{pid}").exists()
    assert await is_cut(two_, one.ipv4)
    with pytest.raises(LabError, match="one is switched off"):
        await one.run("true")
    await one.power_on()
    assert (await one.run("cat", "/var/lib/kairos/file")).stdout == "kept\n"
    assert (await one.run("test", "-e", "/run/file", check=False)).code == 1
    assert await answers(two_, one.ipv4)


async def test_killing_a_lab_process_does_not_signal_its_children(lab: Lab) -> None:
    one = await lab.add("one")
    parent = await one.start("sh", "-c", "sleep 61 & echo $! >/run/child; wait")
    child = one.path("/run/child")
    await eventually(lambda: child.exists() and child.read_text().strip() != "")
    assert await parent.kill() == -signal.SIGKILL
    assert (await one.run("kill", "-0", child.read_text().strip())).code == 0


async def test_a_machine_powers_off_after_its_processes_were_stopped_as_in_a_shutdown(lab: Lab) -> None:
    machine = await lab.add("node")
    process = await machine.start("sleep", "600")
    pid = await process.pid()
    parent = Path(f"/proc/{pid}/stat").read_text().split()[3]
    os.kill(pid, signal.SIGSTOP)
    while Path(f"/proc/{parent}/stat").read_text().split()[2] != "T":  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    await machine.power_off()
    assert not process.is_running


async def test_orphaned_processes_on_a_lab_machine_leave_no_zombies(lab: Lab) -> None:
    one = await lab.add("one")
    await one.run("sh", "-c", "(sleep 0.05 &) ; true")
    await asyncio.sleep(0.2)
    assert "Z" not in (await one.run("ps", "-eo", "stat")).stdout


async def test_a_failed_command_is_reported_with_its_output_and_without_its_arguments(lab: Lab) -> None:
    one = await lab.add("one")
    with pytest.raises(LabError, match=r"one: sh failed \(3\): broken") as caught:
        await one.run("sh", "-c", "echo broken >&2; exit 3", "secret-word")
    assert "secret-word" not in str(caught.value)
    with pytest.raises(LabError, match="did not finish within"):
        await one.run("sleep", "60", timeout=0.2)


async def test_two_labs_run_concurrently(lab: Lab) -> None:
    one = await lab.add("one")
    async with Lab(1) as other:
        assert other.directory != lab.directory
        assert await answers(other.machines[0], other.machines[0].ipv4)
    assert not other.directory.exists()
    assert await answers(one, one.ipv4)


async def test_an_exception_tears_the_lab_down() -> None:
    lab, pids = Lab(2), []

    async def fails() -> None:
        async with lab:
            pids.extend(machine.pid for machine in lab.machines)
            raise RuntimeError("on purpose")

    with pytest.raises(RuntimeError, match="on purpose"):
        await fails()
    assert len(pids) == 2
    assert not lab.directory.exists()
    assert not any(Path(f"/proc/{pid}").exists() for pid in pids)


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM, signal.SIGINT])
async def test_a_lab_stopped_by_a_signal_leaves_nothing_behind(number: signal.Signals) -> None:
    inhabitant = HERE / "running_lab.py"
    process = subprocess.Popen(
        [sys.executable, inhabitant], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    )
    assert process.stdout is not None
    with process, process.stdout:
        made = json.loads(process.stdout.readline())
        assert all(Path(f"/proc/{pid}").exists() for pid in made["pids"])
        process.send_signal(number)
        process.wait(10)
    await eventually(lambda: not any(Path(f"/proc/{pid}").exists() for pid in made["pids"]))
    await eventually(lambda: not Path(made["directory"]).exists())


async def test_cleanup_removes_the_remains_of_a_killed_lab_and_keeps_running_labs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))  # other tests' labs clean the shared directory
    async with Lab() as lab:
        dead = lab.directory.with_name(f"{lab.directory.name}-dead")
        dead.mkdir()
        (dead / "lock").touch()
        assert Lab.sweep() == 1
        assert not dead.exists()
        assert lab.directory.exists()


def test_an_unprivileged_user_gets_a_lab_with_tunnels(tmp_path: Path) -> None:
    output = as_nobody(tmp_path, "chmod 0666 /dev/net/tun")
    assert output.returncode == 0, output.stderr
    assert json.loads(output.stdout)["directory"].startswith("/tmp/kairos-lab-")
    assert json.loads(output.stdout)["tunnel"] == "kairos0"


def test_an_unprivileged_user_without_a_tunnel_device_is_told_what_to_do(tmp_path: Path) -> None:
    output = as_nobody(tmp_path, "chmod 0600 /dev/net/tun")
    assert output.returncode == 1
    assert "may not be opened by user 65534" in output.stderr
    assert "chmod 0666 /dev/net/tun" in output.stderr


def test_an_unprivileged_user_without_user_namespaces_is_told_what_to_do(tmp_path: Path) -> None:
    output = as_nobody(tmp_path, "chmod 0666 /dev/net/tun; forbidding=yes")
    assert output.returncode == 1
    assert "allow user namespaces" in output.stderr


def as_nobody(tmp_path: Path, prepare: str) -> subprocess.CompletedProcess[str]:
    """Create a lab as an unprivileged user, in a mount namespace where that user can read the code."""
    script = HERE.parent / "as_nobody.sh"
    command = ["unshare", "--mount", "sh", str(script), prepare, sys.base_prefix, sys.executable]
    return subprocess.run(
        [*command, str(HERE / "running_lab.py"), "--once"],
        capture_output=True, text=True, timeout=60, check=False, cwd="/", stdin=subprocess.DEVNULL,
    )  # fmt: skip
