"""The demo is what people see first, so it is a test too: run as they run it, held to its JSON."""

import json
import math
import re
import secrets
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
import yaml

from kairos_testing.k3s import install_stand_in

pytestmark = pytest.mark.system
HERE = Path(__file__).parent
KAIROS = [sys.executable, "-c", "from kairos_core.cli import main; main()"]


def demo(*arguments: str, **options) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [*KAIROS, "demo", *arguments],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **options,
    )  # fmt: skip


def grown(tmp_path: Path, *arguments: str) -> dict:
    """Run the demo to its end and return its JSON, checked against what every run promises."""
    file = tmp_path / "out.json"
    process = demo("--json", str(file), *arguments)
    stdout, stderr = process.communicate(timeout=110)
    assert process.returncode == 0, stderr
    result = json.loads(file.read_text())
    nodes = result["nodes"]
    assert set(result) == {"nodes", "seconds", "ping", "kubeconfig", "engine"}
    assert all(set(node) == {"name", "peer_id", "role", "vpn_ip", "ready"} for node in nodes)
    assert all(node["ready"] for node in nodes)
    assert all(node["peer_id"].startswith("12D3KooW") for node in nodes)
    assert len({node["vpn_ip"] for node in nodes}) == len({node["peer_id"] for node in nodes}) == len(nodes)
    assert list(result["seconds"]) == ["discovered", "roles", "vpn", "engine"]
    pairs = len(nodes) * (len(nodes) - 1)
    assert result["ping"]["pairs"] == result["ping"]["ok"] == pairs
    assert all(node["name"] in stdout and node["vpn_ip"] in stdout for node in nodes)
    assert "client-key-data" in result["kubeconfig"]
    assert "client-key-data" not in stdout + stderr, "the screen is no place for a private key"
    return result


def roles(result: dict) -> list[str]:
    return sorted(node["role"] for node in result["nodes"])


@pytest.mark.timeout(200)
@pytest.mark.thorough
def test_machines_behind_all_kinds_of_routers_become_one_cluster() -> None:
    process = demo("--sites", "3", "--timeout", "150")
    stdout, stderr = process.communicate(timeout=170)
    assert process.returncode == 0, stderr
    _, header, *lines = stdout[stdout.index("\nVPN ") :].splitlines()[:8]
    names = header.split()[1:]
    assert [name.partition("-")[0] for name in names] == ["home"] * 2 + ["carrier"] * 2 + ["office"] * 2
    for one, line in zip(names, lines, strict=True):
        ways = dict(zip(names, line.split()[1:], strict=True))
        expected = {other: "direct" if one[:4] == other[:4] else "relay" for other in names}
        assert ways == expected | {one: "-"}


def test_two_machines_become_one_cluster(tmp_path: Path) -> None:
    result = grown(tmp_path, "--nodes", "2")
    assert roles(result) == ["master", "worker"]
    [master] = [node for node in result["nodes"] if node["role"] == "master"]
    kubeconfig = yaml.safe_load(result["kubeconfig"])
    assert kubeconfig["clusters"][0]["cluster"]["server"] == f"https://{master['vpn_ip']}:6443"


@pytest.mark.timeout(400)
@pytest.mark.thorough  # a figure of a quiet machine
def test_five_machines_with_two_further_masters_are_pinging_within_eight_seconds(tmp_path: Path) -> None:
    fastest = math.inf
    for _ in range(3):  # whatever else runs here can only slow it down
        result = grown(tmp_path, "--nodes", "5", "--ha", "2")
        assert roles(result) == ["master/clusterinit", "master/ha", "master/ha", "worker", "worker"]
        fastest = min(fastest, max(result["seconds"]["roles"], result["seconds"]["vpn"]))
        if fastest <= 8:
            break
    assert fastest <= 8


@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.thorough)])
def test_a_demo_that_is_interrupted_cleans_up(tmp_path: Path, number: signal.Signals) -> None:
    process = demo("--nodes", "1", "--keep", env={"TMPDIR": str(tmp_path), "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"})
    assert process.stderr is not None
    with process:
        inside = []
        for line in process.stderr:
            inside += re.findall(r"nsenter -t (\d+)", line)
            if "press Enter" in line:
                break
        assert len(inside) == 2  # the node and the laptop
        process.send_signal(number)
        assert process.wait(10) != 0
    deadline = time.monotonic() + 5
    while any(Path(f"/proc/{pid}").exists() for pid in inside) or any(tmp_path.iterdir()):
        assert time.monotonic() < deadline, (inside, list(tmp_path.iterdir()))
        time.sleep(0.05)


@pytest.mark.thorough
def test_a_demo_that_fails_says_why_and_keeps_the_logs(tmp_path: Path) -> None:
    broken = tmp_path / "bin" / "k3s"
    broken.parent.mkdir()
    broken.write_text("#!/bin/sh\necho this k3s is broken on purpose >&2\nexit 1\n")
    broken.chmod(0o755)
    path = f"{broken.parent}:/usr/sbin:/usr/bin:/sbin:/bin"
    process = demo("--nodes", "1", "--timeout", "25", env={"TMPDIR": str(tmp_path), "PATH": path})
    stdout, stderr = process.communicate(timeout=60)
    assert process.returncode == 1
    assert "still waiting for 'engine'" in stderr
    kept = re.search(r"logs are kept in (\S+)", stderr)
    assert kept
    assert {file.name for file in Path(kept[1]).iterdir()} >= {"node-1-kairos.log"}
    assert "network_token" not in stdout + stderr
    assert not list(tmp_path.glob("kairos-lab-*"))


KUBELET = """#!/bin/sh
if [ "$1" = server ]; then
    for setting in vm/overcommit_memory kernel/panic kernel/panic_on_oops; do
        stat --file-system --format=%T /proc/sys/$setting
    done >{seen}
    mkdir -p {pods}
fi
exec {stand_in} "$@"
"""
"""A k3s that makes a control group as its kubelet does, and notes in which file system it would set the kernel."""


@pytest.mark.thorough
def test_a_demo_with_a_k3s_of_the_path_leaves_the_hosts_kernel_as_it_was(tmp_path: Path) -> None:
    cgroups = Path("/sys/fs/cgroup")
    hierarchy = cgroups if (cgroups / "cgroup.procs").exists() else cgroups / "pids"
    pods, seen, k3s = hierarchy / f"kubepods-{secrets.token_hex(4)}", tmp_path / "seen", tmp_path / "bin/k3s"
    k3s.parent.mkdir()
    k3s.write_text(KUBELET.format(seen=seen, pods=pods, stand_in=install_stand_in(tmp_path / "stand-in")))
    k3s.chmod(0o755)
    process = demo("--nodes", "1", env={"PATH": f"{k3s.parent}:/usr/sbin:/usr/bin:/sbin:/bin"})
    _, stderr = process.communicate(timeout=110)
    left = list(hierarchy.glob(f"**/{pods.name}"))
    for cgroup in left:
        cgroup.rmdir()
    assert process.returncode == 0, stderr
    assert (seen.read_text().split(), left) == (["tmpfs"] * 3, [])


def test_more_masters_than_machines_are_refused() -> None:
    process = demo("--nodes", "2", "--ha", "2")
    _, stderr = process.communicate(timeout=20)
    assert process.returncode == 1
    assert "--ha 2 needs at least 3 nodes, not 2" in stderr


def test_an_unprivileged_user_can_run_it(tmp_path: Path) -> None:
    script = HERE / "as_nobody.sh"
    command = ["unshare", "--mount", "sh", str(script), "chmod 0666 /dev/net/tun", sys.base_prefix]
    output = subprocess.run(
        [*command, *KAIROS, "demo", "--nodes", "2", "--json", "-"],
        capture_output=True, text=True, timeout=110, check=False, cwd="/", stdin=subprocess.DEVNULL,
    )  # fmt: skip
    assert output.returncode == 0, output.stderr
    assert roles(json.loads(output.stdout)) == ["master", "worker"]
