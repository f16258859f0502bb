"""The fake k3s at its start: its options, files, ports and errors."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from kairos_testing.certificates import about_to_expire, days_left
from kairos_testing.k3s import install_fake_k3s
from tests.testing.k3s.process.node import JOINED, Node, https_get, started_again

pytestmark = pytest.mark.system


def test_the_fake_identifies_itself_in_its_version_help_log_and_node_list(server: Node) -> None:
    assert server.run("--version").stdout.startswith("k3s version stand-in ")
    (server.root / "k3s.new").symlink_to(server.root / "bin/k3s")
    assert "k3s.new version stand-in " in subprocess.check_output([server.root / "k3s.new", "--version"], text=True)
    assert "fake" in server.run("help").stdout
    assert "Starting k3s stand-in" in (server.root / "log").read_text()
    assert "stand-in" in server.run("kubectl", "get", "nodes").stdout


def test_the_token_and_kubeconfig_are_at_the_k3s_paths_with_mode_0600(server: Node) -> None:
    kubeconfig = server.root / "etc/rancher/k3s/k3s.yaml"
    token = server.root / "var/lib/rancher/k3s/server/node-token"
    assert kubeconfig.stat().st_mode & 0o777 == 0o600
    assert token.stat().st_mode & 0o777 == 0o600
    assert server.token.startswith("K10")
    assert server.token.endswith("::server:secret-token")
    assert f"server: {server.url}" in kubeconfig.read_text()


def test_without_a_certificate_only_ping_and_cacerts_are_accessible(server: Node) -> None:
    assert https_get(server, "/ping") == (200, "pong")
    assert https_get(server, "/cacerts")[1].startswith("-----BEGIN CERTIFICATE-----")
    for path in (
        "/readyz",
        "/api/v1/nodes",
        "/version",
        "/v1-k3s/state",
        "/v1-k3s/server-bootstrap",
        "/nothing",
    ):
        assert https_get(server, path)[0] == 401, path
        assert https_get(server, path, "Basic not-base64!")[0] == 401, path


def test_the_admin_certificate_gives_access_to_health_and_nodes(server: Node) -> None:
    assert server.run("kubectl", "get", "--raw", "/readyz").stdout.strip() == "ok"
    server.until(lambda: server.nodes() == {"first": True})
    wide = server.run("kubectl", "get", "nodes", "-o", "wide").stdout
    assert "control-plane,etcd " in wide
    assert "127.0.0.1" in wide


def test_a_joined_agent_becomes_not_ready_when_it_dies(make: Callable[[str], Node]) -> None:
    first, agent = make("first"), make("agent")
    grace = "--kube-controller-manager-arg=node-monitor-grace-period=1.5s"
    first.start("server", grace, K3S_TOKEN="secret-token")
    first.wait("k3s is up and running")
    agent.start("agent", K3S_URL=first.url, K3S_TOKEN=first.token)
    agent.wait(JOINED)
    with socket.create_connection(("127.0.0.1", agent.health), 5) as kubelet:
        kubelet.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
        assert b"200 OK" in kubelet.recv(1000)
    first.until(lambda: first.nodes() == {"agent": True, "first": True})
    agent.kill()
    first.until(lambda: first.nodes() == {"agent": False, "first": True})


@pytest.mark.parametrize(
    ("argv", "environment", "message"),
    [
        (["agent"], {}, "--token is required"),
        (["agent", "--token=x"], {}, "--server is required"),
        (["server", "-t=hidden", "--token=hidden"], {}, "Cannot use two forms of the same flag"),
        (["server", "--unknown"], {}, "flag provided but not defined: -unknown"),
        (["server", "--flannel-iface=nic9", "--node-ip=127.0.0.1"], {}, "unable to find interface nic9"),
        (["server", "--node-ip=not-an-ip"], {}, "invalid node-ip"),
        (["server", "--server=http://a:1", "--token=x", "--node-ip=127.0.0.1"], {}, "only https:// URLs"),
        (
            ["server", "--server=https://127.0.0.1:1", "--token=x", "--node-ip=::1"],
            {},
            "failed to get CA certs",
        ),
        (
            ["server", "--cluster-init", "--server=https://127.0.0.1:1", "--node-ip=::1"],
            {},
            "token is required to join",
        ),
        (["server"], {"K3S_DATASTORE_ENDPOINT": "mysql://user:hidden@db"}, "no driver for mysql://"),
        (["server", "--cluster-reset"], {}, "cannot reset"),
    ],
)
def test_invalid_options_exit_with_an_error_that_shows_no_secret(
    make: Callable[[str], Node], argv: list[str], environment: dict[str, str], message: str
) -> None:
    done = make("a").run(*argv, **environment)
    assert done.returncode == 1
    assert message in done.stderr
    assert "hidden" not in done.stderr


def test_a_second_server_with_a_different_critical_setting_is_refused(
    server: Node, make: Callable[[str], Node]
) -> None:
    other = ["--cluster-cidr=10.52.0.0/16", "--disable=servicelb", "--flannel-backend=vxlan"]
    done = make("b").run("server", "--node-ip=127.0.0.1", *other, K3S_URL=server.url, K3S_TOKEN="secret-token")
    assert "critical configuration value mismatch between servers" in done.stderr
    assert "critical configuration mismatched: cluster-cidr" in done.stderr
    assert "critical configuration mismatched: disable-service-lb" in done.stderr
    assert "flannel-backend" not in done.stderr


@pytest.mark.parametrize(
    ("flag", "name"),
    [
        ("--cluster-cidr=10.52.0.0/16", "cluster-cidr"),
        ("--flannel-backend=host-gw", "flannel-backend"),
        ("--embedded-registry", "embedded-registry"),
        ("--disable=servicelb", "disable-service-lb"),
    ],
)
def test_one_mismatched_critical_flag_prevents_a_join(
    server: Node, make: Callable[[str], Node], flag: str, name: str
) -> None:
    done = make("b").run("server", "--node-ip=127.0.0.1", flag, K3S_URL=server.url, K3S_TOKEN="secret-token")
    assert done.returncode == 1
    assert f"critical configuration mismatched: {name}" in done.stderr
    assert "critical configuration value mismatch between servers" in done.stderr


def test_config_file_keys_act_as_flags_and_override_the_environment(make: Callable[[str], Node]) -> None:
    first, agent = make("first"), make("agent")
    settings = first.root / "etc/rancher/k3s"
    (settings / "config.yaml.d").mkdir(parents=True)
    (settings / "config.yaml").write_text(f"data-dir: {first.root}/elsewhere\nnode-label: [a=1]\nno-such-flag: 1\n")
    (settings / "config.yaml.d/more.yaml").write_text("token: of-the-file\nnode-label+: [b=2]\ncluster-init: true\n")
    first.start("server", "--node-label=c=3", K3S_TOKEN="of-the-environment")
    first.wait("k3s is up and running")
    token = (first.root / "elsewhere/server/token").read_text()
    assert token.endswith("::server:of-the-file\n")
    labels = json.loads(first.run("kubectl", "get", "node", "first", "-o", "json").stdout)["metadata"]["labels"]
    assert {name: labels.get(name) for name in "abc"} == {"a": "1", "b": "2", "c": "3"}
    assert "Unknown flag --no-such-flag found in config.yaml" in (first.root / "log").read_text()
    done = agent.run("agent", "--config=/no/such.yaml")
    assert (done.returncode, "--token is required" in done.stderr) == (1, True), "a missing file is no error"


def test_a_server_exits_if_its_port_is_in_use(server: Node, make: Callable[[str], Node]) -> None:
    port = f"--https-listen-port={server.port}"
    done = make("b").run("server", port, "--node-ip=127.0.0.1", K3S_TOKEN="x")
    assert "address already in use" in done.stderr


@pytest.mark.parametrize(
    "data",
    [b"\x16\x03\x01\x00", b"GET / HTTP/1.1\r\n\r\n", b"\x00" * 5000, b""],
    ids=["half a handshake", "no TLS", "zeros", "silence"],
)
def test_clients_that_send_garbage_do_not_block_other_clients(server: Node, data: bytes) -> None:
    with socket.create_connection(("127.0.0.1", server.port), 5) as other:
        other.sendall(data)
        assert https_get(server, "/ping") == (200, "pong")


def test_a_fake_k3s_with_its_own_root_directory_is_isolated_from_other_tests(tmp_path: Path) -> None:
    script = """
import sys
from pathlib import Path
from kairos_testing.k3s import install_fake_k3s
print(install_fake_k3s(Path(sys.argv[1], "bin"), Path(sys.argv[1])), flush=True)
sys.stdin.read()
"""
    installer = subprocess.Popen(
        [sys.executable, "-c", script, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    with installer:
        assert installer.stdout is not None
        installer.stdout.readline()
        guest = Node("guest", tmp_path)
        guest.start("server", K3S_TOKEN="secret-token")
        guest.wait("k3s is up and running")
        assert guest.process is not None
        listening = subprocess.run(
            ["ss", "-Htln", f"sport = :{guest.port}"], capture_output=True, text=True, check=True
        )
        assert f"%lo:{guest.port}" in listening.stdout
        installer.kill()
        assert guest.process.wait(10) == 1


def test_k3s_1_35_refuses_cgroup_v1_unless_the_kubelet_allows_it(make: Callable[[str], Node]) -> None:
    node = make("alone")
    (node.root / "sys/fs/cgroup").mkdir(parents=True)
    install_fake_k3s(node.root / "bin", node.root, version="v1.35.1+k3s1")
    node.start("server")
    node.wait("not run on a host using cgroup v1")
    started_again(node, "--kubelet-arg=fail-cgroupv1=false")


def test_a_worker_opens_the_port_of_the_embedded_registry(make: Callable[[str], Node]) -> None:
    server, agent = make("server"), make("agent")
    server.start("server", "--embedded-registry")
    server.wait("k3s is up and running")
    agent.address = f"127.1.{agent.port >> 8}.{agent.port & 255}"
    agent.start("agent", K3S_URL=server.url, K3S_TOKEN=server.token)
    agent.wait(JOINED)
    socket.create_connection((agent.address, 5001), 10).close()


def test_a_start_renews_only_the_certificates_that_expire_soon(server: Node) -> None:
    tls = server.root / "var/lib/rancher/k3s/server/tls"
    serving = tls / "serving-kube-apiserver.crt"
    client = tls / "client-admin.crt"
    serving.write_bytes(about_to_expire(serving.read_bytes(), tls / "server-ca.crt", 200))
    client.write_bytes(about_to_expire(client.read_bytes(), tls / "client-ca.crt", -1))
    started_again(server, "--cluster-init", K3S_TOKEN="secret-token")
    assert round(days_left(serving.read_bytes())) == 200
    assert round(days_left(client.read_bytes())) == 365
    assert server.nodes() == {"first": True}
