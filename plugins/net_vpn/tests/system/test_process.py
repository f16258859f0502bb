"""The data plane process: its privileges, and its behavior when the agent is killed."""

from __future__ import annotations

import os
import signal
import socket
import stat
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from kairos_net_vpn.supervision.supervisor import ANSWER_TIMEOUT

pytestmark = pytest.mark.system


def fields(pid: int) -> dict[str, str]:
    """Return the fields of /proc/PID/status."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}


def runs(pid: int) -> bool:
    """Return True if a process is running. A zombie that has not been reaped yet does not count."""
    try:
        return fields(pid)["State"][0] not in "ZX"
    except FileNotFoundError, ProcessLookupError:
        return False


def test_the_data_plane_drops_all_privileges(three: Any) -> None:
    for machine in three:
        status = fields(machine.status["pid"])
        left = {name: int(status[name], 16) for name in ("CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb")}
        assert left == dict.fromkeys(left, 0)
        assert status["NoNewPrivs"] == "1"
        assert "could not drop all privileges" not in machine.log.read_text()


def test_the_data_planes_memory_is_protected_from_core_dumps_and_other_processes(three: Any) -> None:
    pid = three[0].status["pid"]
    (cores,) = [line for line in Path(f"/proc/{pid}/limits").read_text().splitlines() if "core file" in line]
    assert cores.split()[4:6] == ["0", "0"]
    # The same user without CAP_SYS_PTRACE: only the non-dumpable flag blocks the access.
    plain = ("setpriv", "--bounding-set=-all", "--inh-caps=-all", "cat")
    done = subprocess.run([*plain, f"/proc/{pid}/maps"], capture_output=True, text=True, check=False, timeout=10)
    assert "Permission denied" in done.stderr
    own = subprocess.run([*plain, "/proc/self/maps"], capture_output=True, text=True, check=False, timeout=10)
    assert own.returncode == 0


def test_the_data_plane_holds_only_the_file_descriptors_that_it_needs(three: Any) -> None:
    pid = three[0].status["pid"]
    held = sorted(str(Path(link).readlink()).split(":")[0] for link in Path(f"/proc/{pid}/fd").iterdir())
    assert held.count("/dev/net/tun") == 1
    assert {name for name in held if name not in ("/dev/null", "/dev/net/tun", "socket")} <= {
        str(three[0].log)  # standard output and error, for crash output
    }


# -- traffic continues when the agent dies


def test_traffic_continues_while_the_agent_is_killed_and_restarted(three: Any, wait: Any, talk: Any) -> None:
    alice, bob, _ = three
    pid, index = bob.status["pid"], bob.run("ip", "-o", "link", "show", "kairos0")
    talker = talk(alice, bob, 7)
    pings = alice.lab.ping(alice.namespace, bob.address, count=140, interval=0.05)
    for _ in range(2):
        bob.kill()
        assert runs(pid)
        bob.start()
        wait(lambda: bob.status["pid"] == pid, 5, lambda: f"taken over ({bob.status['pid']} instead of {pid})")
    assert pings.lost() <= 1
    assert talker.wait(30) == 0
    assert bob.run("ip", "-o", "link", "show", "kairos0") == index
    assert bob.drops("vpn_dataplane_died") == 0


def test_a_restarted_agent_supervises_the_data_plane_that_it_took_over(three: Any, wait: Any) -> None:
    alice, bob, carol = three
    pid = bob.status["pid"]
    bob.kill()
    bob.start()
    wait(lambda: len(bob.status["peers"]) == 2, 5, "statistics")
    os.kill(pid, signal.SIGKILL)
    wait(lambda: bob.status["pid"] not in (pid, None), 5, "a new process")
    wait(lambda: bob.drops("vpn_dataplane_died") == 1, 5, "counted")
    for other in (alice, carol):
        other.reaches(bob)
    pid = bob.status["pid"]
    bob.stop()
    assert not runs(pid)
    assert not bob.has_interface()
    assert not list((bob.lab.directory / "2").glob("*.sock"))


def test_an_agent_with_a_different_configuration_starts_a_new_data_plane(three: Any, wait: Any) -> None:
    alice, bob, _ = three
    for settings in ({"mtu": 1400}, {"interface": "kairos7", "mtu": 1400}, {"interface": "kairos7", "port": 7007}):
        pid = bob.status["pid"]
        bob.kill()
        bob.start(**settings)
        wait(lambda pid=pid: not runs(pid), 10, "the data plane exits")  # the agent waits only for its device
        assert bob.status["pid"] != pid
        alice.reaches(bob)
    assert not bob.has_interface("kairos0")
    assert bob.entry["port"] == 7007


def test_an_agent_with_the_vpn_disabled_stops_the_leftover_data_plane(three: Any, wait: Any) -> None:
    bob = three[1]
    pid = bob.status["pid"]
    bob.kill()
    bob.start(create=False)
    wait(lambda: not runs(pid), 3, "the data plane exits")
    assert not bob.has_interface()


def test_a_data_plane_without_an_agent_exits_after_a_grace_period(lab: Any, wait: Any) -> None:
    alice, bob = lab.add(), lab.add()
    alice.start(timing={"linger": 2.0})
    bob.start()
    alice.reaches(bob)
    pid = alice.status["pid"]
    alice.kill()
    time.sleep(1)
    assert bob.pings(alice)
    wait(lambda: not runs(pid), 4, "the data plane exits")
    assert not alice.has_interface()


def test_invalid_messages_on_the_handover_socket_do_not_affect_the_data_plane(three: Any, wait: Any) -> None:
    alice, bob, _ = three
    (handover,) = (bob.lab.directory / "2").glob("vpn-*.sock")
    assert stat.S_IMODE(handover.stat().st_mode) == 0o600
    pid = bob.status["pid"]
    claims = [b'{"v":1,"kind":"claim","digest":"AAAA"}\n', b'{"v":9,"kind":"claim"}\n', b'{"v":1,"kind":"leave"}\n']
    held: list[socket.socket] = []
    for message in (b"", b"\n", b"{}\n", b"x" * 4096, bytes(range(256)) * 9, *claims):  # while an agent is connected
        caller = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        caller.settimeout(5)
        caller.connect(str(handover))
        caller.sendall(message)
        if message:
            with suppress(ConnectionResetError):
                assert caller.recv(100) == b""
        held.append(caller)
    assert alice.pings(bob)
    assert bob.status["pid"] == pid, bob.log.read_text()
    for caller in held:
        caller.close()
    nobody = ["setpriv", "--reuid=65534", "--clear-groups", sys.executable, "-c"]
    connect_script = "import socket, sys; socket.socket(socket.AF_UNIX).connect(sys.argv[1])"
    done = subprocess.run(
        [*nobody, connect_script, str(handover)], capture_output=True, text=True, check=False, timeout=10
    )
    assert "PermissionError" in done.stderr


def test_after_an_upgrade_a_new_data_plane_starts_on_the_same_device(three: Any, wait: Any) -> None:
    alice, bob, _ = three
    pid, link = bob.status["pid"], bob.run("ip", "-o", "link", "show", "kairos0")
    bob.kill()
    bob.start(program="upgraded")
    assert bob.status["pid"] != pid
    assert not runs(pid)
    assert bob.run("ip", "-o", "link", "show", "kairos0") == link
    alice.reaches(bob)


def test_an_agent_starts_normally_after_an_orphaned_data_plane_has_exited(three: Any, wait: Any) -> None:
    alice, bob, _ = three
    pid = bob.status["pid"]
    bob.kill()
    os.kill(pid, signal.SIGKILL)
    wait(lambda: not runs(pid), 3, "the data plane exits")
    assert not bob.has_interface()
    bob.start()
    alice.reaches(bob)
    pid = bob.status["pid"]
    bob.kill()
    bob.run("ip", "link", "delete", "kairos0")
    wait(lambda: not runs(pid), 3, "the data plane exits with its device")
    bob.start()
    alice.reaches(bob)


@pytest.mark.thorough
def test_a_data_plane_that_starts_slowly_is_not_taken_for_hung(lab: Any, tmp_path: Path) -> None:
    alice, bob = lab.add(), lab.add()
    bob.environment = {"PYTHONPATH": str(tmp_path)}
    alice.start()
    bob.start()
    alice.reaches(bob)
    (tmp_path / "sitecustomize.py").write_text(f"import time; time.sleep({ANSWER_TIMEOUT + 2})")

    os.kill(bob.status["pid"], signal.SIGKILL)
    began = time.monotonic()

    alice.reaches(bob, 90)
    assert time.monotonic() - began > ANSWER_TIMEOUT
    assert "cannot be started" not in bob.log.read_text()
