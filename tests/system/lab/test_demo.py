"""`kairos demo`, run from the command line and checked through its JSON output."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.system
HERE = Path(__file__).parent
KAIROS = [sys.executable, "-c", "from kairos_app.cli import main; main()"]
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="a real Kubernetes needs root")


def demo(*arguments: str, **options) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [*KAIROS, "demo", *arguments],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **options,
    )  # fmt: skip


def grown(tmp_path: Path, *arguments: str) -> dict:
    """Run the demo, check what must hold for every run, and return its JSON."""
    file = tmp_path / "out.json"
    process = demo("--engine", "fake", "--json", str(file), *arguments)
    stdout, stderr = process.communicate(timeout=110)
    assert process.returncode == 0, stderr
    result = json.loads(file.read_text())
    nodes = result["nodes"]
    assert set(result) == {"nodes", "seconds", "ping", "kubeconfig", "engine", "workload"}
    assert (result["engine"], result["workload"]) == ("stand-in", None)
    assert all("fake" in line for line in stderr.splitlines() if "Kubernetes" in line)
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
    process = demo("--engine", "fake", "--sites", "3", "--timeout", "150")
    stdout, stderr = process.communicate(timeout=170)
    assert process.returncode == 0, stderr
    _, header, *lines = stdout[stdout.index("\nVPN ") :].splitlines()[:8]
    names = header.split()[1:]
    assert [name.partition("-")[0] for name in names] == ["home"] * 2 + ["shop"] * 2 + ["office"] * 2
    for one, line in zip(names, lines, strict=True):
        # The first relay that answers is kept. It may be a member, as in "relay office-1".
        kinds = [cell.split()[0] for cell in re.split("  +", line.strip())[1:]]
        ways = dict(zip(names, kinds, strict=True))
        remote = {other: "relay" if "office" in one + other else "punched" for other in names}
        expected = remote | {other: "direct" for other in names if other[:4] == one[:4]}
        assert ways == expected | {one: "-"}, stdout


def test_two_machines_become_one_cluster(tmp_path: Path) -> None:
    result = grown(tmp_path, "--nodes", "2")
    assert roles(result) == ["master", "worker"]
    [master] = [node for node in result["nodes"] if node["role"] == "master"]
    kubeconfig = yaml.safe_load(result["kubeconfig"])
    assert kubeconfig["clusters"][0]["cluster"]["server"] == f"https://{master['vpn_ip']}:6443"


def test_the_commands_at_the_end_are_aligned_and_run_without_kairos_on_the_path() -> None:
    program = Path(sys.executable).with_name("kairos")
    environment = {name: value for name, value in os.environ.items() if name != "SUDO_USER"} | {"PATH": "/usr/bin"}
    output = subprocess.check_output([program, "demo", "--engine", "fake", "--nodes", "1"], env=environment, text=True)
    lines = output.partition("\nNext:\n")[2].splitlines()
    [column] = {line.index(str(program)) for line in lines}
    for line in lines:
        assert "Usage:" in subprocess.check_output(["sh", "-c", f"{line[column:]} --help"], env=environment, text=True)


@pytest.mark.thorough
def test_five_machines_form_a_cluster_with_three_masters(tmp_path: Path) -> None:
    result = grown(tmp_path, "--nodes", "5", "--ha", "2")
    assert roles(result) == ["master/clusterinit", "master/ha", "master/ha", "worker", "worker"]


class Kept:
    """A demo that runs with --keep, and what it has printed."""

    def __init__(self, process: subprocess.Popen[str], environment: dict[str, str]) -> None:
        self.process, self._environment, self.printed = process, environment, ""
        assert process.stderr is not None
        for line in process.stderr:
            self.printed += line
            if "press Enter" in line:
                break
        assert "press Enter" in self.printed, self.printed

    def enter(self, machine: str, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        line = [*KAIROS, "demo", "--enter", machine, "--", *command]
        return subprocess.run(line, env=self._environment, input=stdin, capture_output=True, text=True, check=False)

    def run(self, machine: str, *command: str, stdin: str = "") -> str:
        done = self.enter(machine, *command, stdin=stdin)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def dashboard(self, path: str) -> str:
        [port] = re.findall(r"Dashboard: http://127\.0\.0\.1:(\d+)/\n", self.printed)  # no token in a log
        connection = HTTPConnection("127.0.0.1", int(port), timeout=30)
        try:
            connection.request("GET", path)
            return connection.getresponse().read().decode()
        finally:
            connection.close()


@contextmanager
def kept(tmp_path: Path, number: signal.Signals, *arguments: str) -> Iterator[Kept]:
    """Run a demo with --keep, stop it with a signal, and check that it leaves nothing behind."""
    inherited = {name: os.environ[name] for name in ("HOME", "XDG_CACHE_HOME", "SSL_CERT_FILE") if name in os.environ}
    environment = {**inherited, "TMPDIR": str(tmp_path), "PATH": PATH}
    line, pipe = [*KAIROS, "demo", "--keep", *arguments], subprocess.PIPE
    with subprocess.Popen(line, stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=environment) as process:
        try:
            running = Kept(process, environment)
            [lab] = tmp_path.iterdir()
            pids = re.findall(r"--target=(\d+)", (lab / "demo-machines.json").read_text().replace("--target=1 ", ""))
            assert pids
            yield running
        finally:
            process.send_signal(number)
            code = process.wait(60)
    assert code != 0
    deadline = time.monotonic() + 30
    cgroups = Path("/sys/fs/cgroup")
    traces = [lab, *(Path("/proc", pid) for pid in pids), cgroups / lab.name, cgroups / "pids" / lab.name]
    while left := [path for path in traces if path.exists()]:
        assert time.monotonic() < deadline, left
        time.sleep(0.05)


@pytest.mark.thorough
@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.thorough)])
def test_the_demo_can_keep_running_for_shell_access_until_it_is_interrupted(
    tmp_path: Path, number: signal.Signals
) -> None:
    with kept(tmp_path, number, "--engine", "fake", "--nodes", "1") as running:
        assert running.run("laptop", stdin="hostname; kubectl get nodes").split()[:2] == ["laptop", "NAME"]
        assert "<html" in running.dashboard("/")
        assert "Choose one of: node-1, laptop" in running.enter("node-9").stderr


@needs_root
@pytest.mark.thorough
@pytest.mark.timeout(900)
@pytest.mark.kubernetes
def test_the_default_demo_with_real_kubernetes_cleans_up_when_it_is_killed(tmp_path: Path) -> None:
    absent = [path for path in ("/lib/modules", "/opt/cni", "/usr/libexec/kubernetes") if not os.path.exists(path)]
    with kept(tmp_path, signal.SIGKILL) as running:
        assert "with Kubernetes v1.34.3 (kubeadm)" in running.printed
        assert "a pod on every node answers all others" in running.printed
        nodes = running.run("laptop", "kubectl", "get", "nodes", "--no-headers").splitlines()
        assert [line.split()[:2] for line in nodes] == [[f"node-{number}", "Ready"] for number in (1, 2, 3)]
        running.run("node-1", "kairos", "doctor")
        worker = next(line.split()[0] for line in nodes if "control-plane" not in line)
        running.run("laptop", "kairos", "role", "spare", worker)
        assert running.enter(worker, "kairos", "role", "spare", worker).returncode != 0, "only the laptop has the key"
        assert "node-3" in running.dashboard("/api/v1/status")
    assert not [path for path in absent if os.path.exists(path)]


@needs_root
@pytest.mark.thorough
def test_a_failed_demo_reports_the_reason_and_keeps_the_logs(tmp_path: Path) -> None:
    broken = tmp_path / "bin" / "k3s"
    broken.parent.mkdir()
    version = '[ "$1" = --version ] && exec echo k3s version v1.34.99+k3s1'  # or the demo would use the fake
    broken.write_text(f"#!/bin/sh\n{version}\necho this k3s is broken on purpose >&2\nexit 1\n")
    broken.chmod(0o755)
    path = f"{broken.parent}:{PATH}"
    process = demo("--nodes", "1", "--timeout", "25", env=os.environ | {"TMPDIR": str(tmp_path), "PATH": path})
    stdout, stderr = process.communicate(timeout=60)
    assert process.returncode == 1, stderr
    assert "with k3s v1.34.99+k3s1" in stderr
    assert "still waiting for 'engine'" in stderr
    kept = re.search(r"logs are kept in (\S+)", stderr)
    assert kept
    assert {file.name for file in Path(kept[1]).iterdir()} >= {"node-1-kairos.log"}
    assert "network_token" not in stdout + stderr
    assert not list(tmp_path.glob("kairos-lab-*"))


def test_the_demo_refuses_more_masters_than_machines() -> None:
    process = demo("--nodes", "2", "--ha", "2")
    _, stderr = process.communicate(timeout=20)
    assert process.returncode == 1
    assert "--ha 2 needs at least 3 nodes, not 2" in stderr


@pytest.mark.thorough
def test_the_demo_uses_the_fake_engine_for_an_unprivileged_user_and_says_why() -> None:
    script = HERE.parent / "as_nobody.sh"
    command = ["unshare", "--mount", "sh", str(script), "chmod 0666 /dev/net/tun", sys.base_prefix]
    output = subprocess.run(
        [*command, *KAIROS, "demo", "--nodes", "2", "--json", "-"],
        capture_output=True, text=True, timeout=110, check=False, cwd="/", stdin=subprocess.DEVNULL,
    )  # fmt: skip
    assert output.returncode == 0, output.stderr
    assert re.match(r"Using a fake Kubernetes, .* need root\. .*\n +\d", output.stderr)
    assert roles(json.loads(output.stdout)) == ["master", "worker"]
