"""The fake k3s as a process: its files, joins, errors and restarts."""

from __future__ import annotations

import functools
import http.client
import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from kairos_testing.database_files import read_leases
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.ports import free_port

pytestmark = pytest.mark.system

JOINED = "Annotations and labels have been set successfully"
"""An agent reports readiness only to systemd, so tests wait for this log line."""


@dataclass
class Node:
    """One machine: a root directory, ports, and the process that runs there."""

    name: str
    root: Path
    port: int = field(default_factory=free_port)
    health: int = field(default_factory=free_port)
    process: subprocess.Popen[bytes] | None = None
    address: str = "127.0.0.1"

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    @property
    def token(self) -> str:
        return (self.root / "var/lib/rancher/k3s/server/node-token").read_text().strip()

    def start(self, command: str, *argv: str, **environment: str) -> None:
        """Start k3s in the background, logging to a file."""
        own = [f"--node-name={self.name}", f"--node-ip={self.address}", f"--kubelet-arg=healthz-port={self.health}"]
        own += [f"--https-listen-port={self.port}"] if command == "server" else []
        with (self.root / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [self.root / "bin/k3s", command, *own, *argv],
                stderr=log,
                stdout=log,
                env=os.environ | environment,
            )

    def run(self, *argv: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run a k3s command to completion."""
        return subprocess.run(
            [self.root / "bin/k3s", *argv],
            capture_output=True, text=True, timeout=20, check=False, env=os.environ | environment,
        )  # fmt: skip

    def wait(self, words: str, times: int = 1) -> None:
        """Wait until the log contains a text."""
        self.until(lambda: (self.root / "log").read_text().count(words) >= times, words)

    def until(self, is_so: Callable[[], bool], what: str = "") -> None:
        end = time.monotonic() + 15
        while not is_so():
            assert time.monotonic() < end, f"{what!r} did not come: {(self.root / 'log').read_text()}"
            time.sleep(0.02)

    def nodes(self) -> dict[str, bool]:
        """Return the nodes as this server sees them: name, and whether ready."""
        done = self.run("kubectl", "get", "nodes", "-o", "json")
        items = json.loads(done.stdout)["items"] if done.returncode == 0 else []
        return {i["metadata"]["name"]: i["status"]["conditions"][0]["status"] == "True" for i in items}

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Callable[[str], Node]]:
    made: list[Node] = []

    def node(name: str) -> Node:
        root = tmp_path / name
        install_fake_k3s(root / "bin", root)
        made.append(Node(name, root))
        return made[-1]

    yield node
    for each in made:
        each.kill()


@pytest.fixture
def server(make: Callable[[str], Node]) -> Node:
    first = make("first")
    first.start("server", "--cluster-init", "--tls-san=extra.example", K3S_TOKEN="secret-token")
    first.wait("k3s is up and running")
    return first


@pytest.fixture
def second(server: Node, make: Callable[[str], Node]) -> Node:
    joining = make("second")
    joining.start("server", K3S_URL=server.url, K3S_TOKEN=server.token)
    joining.wait("k3s is up and running")
    return joining


def _get(node: Node, path: str, login: str = "") -> tuple[int, str]:
    context: Any = ssl._create_unverified_context()
    connection = http.client.HTTPSConnection("127.0.0.1", node.port, timeout=5, context=context)
    connection.request("GET", path, headers={"Authorization": login} if login else {})
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    return response.status, text


def test_the_fake_identifies_itself_in_its_version_help_log_and_node_list(server: Node) -> None:
    assert server.run("--version").stdout.startswith("k3s version stand-in ")
    (server.root / "k3s.new").symlink_to(server.root / "bin/k3s")
    assert "k3s.new version stand-in " in subprocess.check_output([server.root / "k3s.new", "--version"], text=True)
    assert "fake" in server.run("help").stdout
    assert "stand-in" in (server.root / "log").read_text().splitlines()[0]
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
    assert _get(server, "/ping") == (200, "pong")
    assert _get(server, "/cacerts")[1].startswith("-----BEGIN CERTIFICATE-----")
    for path in (
        "/readyz",
        "/api/v1/nodes",
        "/version",
        "/v1-k3s/state",
        "/v1-k3s/server-bootstrap",
        "/nothing",
    ):
        assert _get(server, path)[0] == 401, path
        assert _get(server, path, "Basic not-base64!")[0] == 401, path


def test_the_admin_certificate_gives_access_to_health_and_nodes(server: Node) -> None:
    assert server.run("kubectl", "get", "--raw", "/readyz").stdout.strip() == "ok"
    server.until(lambda: server.nodes() == {"first": True})
    wide = server.run("kubectl", "get", "nodes", "-o", "wide").stdout
    assert "control-plane,etcd,master" in wide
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


def test_three_servers_tolerate_the_loss_of_one_but_not_two(server: Node, make: Callable[[str], Node]) -> None:
    second, third, agent = make("second"), make("third"), make("agent")
    for joining in (second, third):
        joining.start("server", K3S_URL=server.url, K3S_TOKEN=server.token)
        joining.wait("k3s is up and running")
    agent.start("agent", K3S_URL=server.url, K3S_TOKEN=server.token)
    agent.wait(JOINED)
    everybody = {"agent", "first", "second", "third"}
    third.until(lambda: set(third.nodes()) == everybody)
    assert second.token == third.token == server.token
    server.kill()
    third.until(lambda: third.run("kubectl", "get", "--raw", "/readyz").stdout.strip() == "ok")
    late = make("late")
    late.start("agent", K3S_URL=third.url, K3S_TOKEN=third.token)
    second.until(lambda: set(second.nodes()) == everybody | {"late"})
    second.kill()  # one of three: no majority, so no API
    third.until(lambda: third.run("kubectl", "get", "--raw", "/readyz").returncode == 1)
    server.start("server", "--cluster-init", K3S_TOKEN="secret-token")
    third.until(lambda: third.run("kubectl", "get", "--raw", "/readyz").stdout.strip() == "ok")


def test_readyz_reports_etcd_as_failing_two_seconds_after_quorum_loss(server: Node, second: Node) -> None:
    second.kill()
    server.until(lambda: server.run("kubectl", "get", "--raw", "/readyz").returncode == 1, "the loss of the majority")
    files = server.root / "var/lib/rancher/k3s/server/tls"
    context = ssl.create_default_context(cafile=str(files / "server-ca.crt"))
    context.load_cert_chain(files / "client-admin.crt", files / "client-admin.key")
    with closing(http.client.HTTPSConnection("127.0.0.1", server.port, timeout=20, context=context)) as connection:
        asked = time.monotonic()
        connection.request("GET", "/readyz")
        response = connection.getresponse()
        assert time.monotonic() - asked >= 2.0
        assert response.status == 500
        assert "[-]etcd failed" in response.read().decode()


def test_a_restart_keeps_the_ca_token_and_nodes(server: Node) -> None:
    before = server.token
    assert server.process
    server.process.send_signal(signal.SIGTERM)
    assert server.process.wait(10) == 0
    server.start("server")  # neither the token nor --cluster-init need be given again
    server.wait("k3s is up and running", times=2)
    assert server.token == before
    assert "etcd" in server.run("kubectl", "get", "nodes").stdout


def test_the_sqlite_data_of_another_server_becomes_an_etcd_with_one_member(make: Callable[[str], Node]) -> None:
    old, new = make("old"), make("new")
    old.start("server")
    old.wait("k3s is up and running")
    old.kill()
    shutil.copytree(old.root / "var", new.root / "var", symlinks=True)
    new.start("server", "--cluster-init")
    new.wait("k3s is up and running")
    assert json.loads(new.run("kubectl", "get", "--raw", "/stand-in/members").stdout) == {"new": new.url}


def test_servers_form_a_cluster_through_an_external_datastore(make: Callable[[str], Node], tmp_path: Path) -> None:
    database = {"K3S_DATASTORE_ENDPOINT": f"sqlite://{tmp_path}/shared/state.db", "K3S_TOKEN": "secret-token"}
    one, two, other = make("one"), make("two"), make("other")
    one.start("server", **database)
    one.wait("k3s is up and running")
    two.start("server", **database)
    two.wait("k3s is up and running")
    one.until(lambda: one.nodes() == {"one": True, "two": True})
    assert one.token == two.token
    done = other.run("server", **database | {"K3S_TOKEN": "another-token"})
    assert "encrypted with different token" in done.stderr


@pytest.mark.parametrize(
    ("argv", "environment", "message"),
    [
        (["agent"], {}, "--token is required"),
        (["agent", "--token=x"], {}, "--server is required"),
        (
            ["server", "--cluster-init", "--server=https://a:1"],
            {},
            "--cluster-init cannot be used with --server",
        ),
        (["server", "--unknown"], {}, "flag provided but not defined: -unknown"),
        (["server", "--flannel-iface=nic9", "--node-ip=127.0.0.1"], {}, "unable to find interface nic9"),
        (["server", "--node-ip=not-an-ip"], {}, "invalid node-ip"),
        (["server", "--server=http://a:1", "--token=x", "--node-ip=127.0.0.1"], {}, "only https:// URLs"),
        (
            ["server", "--server=https://127.0.0.1:1", "--token=x", "--node-ip=::1"],
            {},
            "failed to get CA certs",
        ),
        (["server", "--server=https://127.0.0.1:1", "--node-ip=::1"], {}, "K3S_TOKEN is required to join"),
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


def test_a_join_with_a_wrong_token_is_not_authorized(server: Node, make: Callable[[str], Node]) -> None:
    done = make("b").run("server", "--node-ip=127.0.0.1", K3S_URL=server.url, K3S_TOKEN="wrong")
    assert "failed to bootstrap cluster data: not authorized" in done.stderr
    agent = make("c")
    agent.start("agent", K3S_URL=server.url, K3S_TOKEN="wrong")
    agent.wait("server is not ready: failed to retrieve configuration from server: not authorized", times=2)


def test_with_a_malformed_token_a_server_exits_but_an_agent_retries(server: Node, make: Callable[[str], Node]) -> None:
    cut = f"K10{server.token[4:]}"
    done = make("b").run("server", "--node-ip=127.0.0.1", K3S_URL=server.url, K3S_TOKEN=cut)
    assert (done.returncode, "invalid token CA hash length" in done.stderr) == (1, True)
    agent = make("c")
    agent.start("agent", K3S_URL=server.url, K3S_TOKEN=cut)
    agent.wait("invalid token CA hash length", times=2)


def test_agents_need_the_agent_token_if_one_is_set(make: Callable[[str], Node]) -> None:
    first, agent, second = make("first"), make("agent"), make("second")
    first.start("server", "--cluster-init", K3S_TOKEN="secret-token", K3S_AGENT_TOKEN="agents-only")
    first.wait("k3s is up and running")
    agent.start("agent", K3S_URL=first.url, K3S_TOKEN=first.token)
    agent.wait("server is not ready: failed to retrieve configuration from server: not authorized")
    agent.kill()
    token = (first.root / "var/lib/rancher/k3s/server/agent-token").read_text().strip()
    assert token.endswith("::node:agents-only")
    agent.start("agent", K3S_URL=first.url, K3S_TOKEN=token)
    agent.wait(JOINED)
    refused = second.run("server", "--node-ip=127.0.0.1", K3S_URL=first.url, K3S_TOKEN=token)
    assert "failed to bootstrap cluster data: not authorized" in refused.stderr


def test_a_kubelet_may_read_its_own_node_and_no_other(server: Node, make: Callable[[str], Node]) -> None:
    agent = make("agent")
    agent.start("agent", K3S_URL=server.url, K3S_TOKEN=server.token)
    agent.wait(JOINED)
    for node, other in ((server, "agent"), (agent, "first")):
        files = node.root / "var/lib/rancher/k3s/agent"
        assert f"server: {server.url}" in (files / "kubelet.kubeconfig").read_text()
        context = ssl.create_default_context(cafile=str(files / "server-ca.crt"))
        context.load_cert_chain(files / "client-kubelet.crt", files / "client-kubelet.key")
        for name, status in ((node.name, 200), (other, 403)):
            connection = http.client.HTTPSConnection("127.0.0.1", server.port, timeout=5, context=context)
            connection.request("GET", f"/api/v1/nodes/{name}")
            assert connection.getresponse().status == status
            connection.close()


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
    assert (done.returncode, "/no/such.yaml" in done.stderr) == (1, True)


def test_a_token_with_another_ca_hash_is_rejected_by_the_client(server: Node, make: Callable[[str], Node]) -> None:
    foreign = f"K10{'0' * 64}::server:secret-token"
    done = make("b").run("server", "--node-ip=127.0.0.1", K3S_URL=server.url, K3S_TOKEN=foreign)
    assert "token CA hash does not match the Cluster CA certificate hash" in done.stderr


def test_joining_fails_if_the_url_does_not_match_the_server_certificate(
    server: Node, make: Callable[[str], Node]
) -> None:
    done = make("b").run(
        "server", "--node-ip=127.0.0.1", K3S_URL=f"https://127.0.0.2:{server.port}", K3S_TOKEN="secret-token"
    )
    assert "CA cert validation failed" in done.stderr


def has_heard_of_the_rotation(node: Node) -> bool:
    return b"rotations" in (node.root / "var/lib/rancher/k3s/server/db/etcd/member/snap/db").read_bytes()


def started_again(node: Node, *argv: str, **environment: str) -> None:
    """Start a server again, and wait until it serves."""
    times = (node.root / "log").read_text().count("k3s is up and running")
    node.kill()
    node.start("server", *argv, **environment)
    node.wait("k3s is up and running", times + 1)


def test_a_rotated_token_takes_effect_when_the_server_restarts(server: Node, make: Callable[[str], Node]) -> None:
    second, agent, late = make("second"), make("agent"), make("late")
    second.start("server", K3S_URL=server.url, K3S_TOKEN=server.token)
    second.wait("k3s is up and running")
    agent.start("agent", K3S_URL=server.url, K3S_TOKEN=server.token)
    server.until(lambda: server.nodes() == {"first": True, "second": True, "agent": True})
    old = server.token
    wrong = server.run("token", "rotate", f"--server={server.url}", "--token=wrong", "--new-token=new-token")
    assert (wrong.returncode, server.token) == (1, old)
    assert "not authorized" in wrong.stderr
    done = server.run("token", "rotate", f"--server={server.url}", "--new-token=new-token")
    assert "Token rotated, restart k3s nodes with new token" in done.stdout
    assert server.token == old.replace("secret-token", "new-token")
    assert second.token == old, "the others know nothing of it"
    # Running servers do not accept the new token yet.
    late.start("agent", K3S_URL=server.url, K3S_TOKEN=server.token)
    late.wait("not authorized")
    for node in (server, second):
        node.until(functools.partial(has_heard_of_the_rotation, node))
        node.kill()
        refused = node.run("server", f"--node-name={node.name}", "--node-ip=127.0.0.1", K3S_TOKEN=old)
        assert "encrypted with different token" in refused.stderr
        started_again(node, K3S_TOKEN=server.token)
    assert second.token == server.token
    server.until(lambda: server.nodes() == {"first": True, "second": True, "agent": True, "late": True})
    agent.kill()
    agent.start("agent", K3S_URL=server.url, K3S_TOKEN=old)
    agent.wait("not authorized")


def test_after_a_token_rotation_other_servers_need_the_token_flag_to_restart(server: Node, second: Node) -> None:
    server.run("token", "rotate", f"--server={server.url}")
    assert len(server.token.rpartition(":")[2]) == 32
    started_again(server)
    second.until(lambda: has_heard_of_the_rotation(second))
    second.kill()
    done = second.run("server", "--node-name=second", "--node-ip=127.0.0.1")
    assert "encrypted with different token" in done.stderr


def test_a_token_in_the_form_of_a_bootstrap_token_is_refused(server: Node) -> None:
    old = server.token
    done = server.run("token", "rotate", f"--server={server.url}", "--new-token=abcdef.0123456789abcdef")
    assert "500 Internal Server Error" in done.stderr
    assert server.token == old


def test_a_single_server_without_etcd_restarts_with_a_new_address(make: Callable[[str], Node]) -> None:
    alone = make("alone")
    alone.start("server", K3S_TOKEN="secret-token")
    alone.wait("k3s is up and running")
    alone.address = "127.0.0.9"
    started_again(alone)
    assert "127.0.0.9" in alone.run("kubectl", "get", "nodes", "-o", "wide").stdout


def test_etcd_keeps_a_members_address_until_it_is_reset(server: Node) -> None:
    server.kill()
    server.address = "127.0.0.9"
    server.start("server")
    server.wait(
        "this server is a not a member of the etcd cluster. "
        "Found [first-a7937b64=https://127.0.0.1:2380], expect: first-a7937b64=https://127.0.0.9:2380"
    )
    assert server.nodes() == {}
    server.kill()
    reset = ("server", "--cluster-reset", "--node-name=first", "--node-ip=127.0.0.9")
    done = server.run(*reset)
    assert (done.returncode, "membership has been reset" in done.stderr) == (0, True)
    assert "must first manually delete" in server.run(*reset).stderr
    started_again(server)
    assert server.nodes() == {"first": True}


def test_an_etcd_member_with_a_new_address_can_rejoin_after_its_node_is_deleted(
    server: Node, make: Callable[[str], Node]
) -> None:
    second, third = make("second"), make("third")
    for node in (second, third):
        node.start("server", K3S_URL=server.url, K3S_TOKEN=server.token)
        node.wait("k3s is up and running")
    third.kill()
    third.address = "127.0.0.9"
    third.start("server", K3S_URL=server.url, K3S_TOKEN=server.token)
    third.wait("not a member of the etcd cluster. Found [first-")
    server.until(lambda: server.nodes() == {"first": True, "second": True, "third": False}, "the others go on")
    third.kill()
    assert server.run("kubectl", "delete", "node", "third").returncode == 0
    shutil.rmtree(third.root / "var/lib/rancher/k3s/server/db")
    started_again(third, K3S_URL=server.url, K3S_TOKEN=server.token)
    server.until(lambda: server.nodes() == {"first": True, "second": True, "third": True})


def test_a_deleted_server_rejoins_only_with_the_server_flag(server: Node, second: Node) -> None:
    for again, everybody in (
        (["server", f"--server={second.url}"], {"first": True, "second": True}),
        (["server", "--cluster-init"], {"first": True}),
    ):
        second.until(lambda: second.run("kubectl", "delete", "node", "first").returncode == 0, "it has a leader")
        assert server.process
        assert server.process.wait(15) != 0
        second.until(lambda: second.nodes() == {"second": True})
        server.start(*again, K3S_TOKEN=server.token)
        server.until(lambda nodes=everybody: server.nodes() == nodes)
    log = (server.root / "log").read_text()
    assert log.count("please restart k3s to rejoin the cluster") == log.count("tombstone file has been detected") == 2


def test_a_removed_server_shuts_down_without_a_fatal_log_line(server: Node, second: Node) -> None:
    second.until(lambda: second.run("kubectl", "delete", "node", "first").returncode == 0, "it has a leader")
    assert server.process
    assert server.process.wait(15) == 1
    log = (server.root / "log").read_text()
    assert 'level=error msg="Shutdown request received: \\"this node has been removed from the cluster' in log
    assert "level=fatal" not in log


def test_a_duplicate_node_name_is_rejected(server: Node, make: Callable[[str], Node]) -> None:
    other = make("other")
    other.name = "first"
    other.start("agent", K3S_URL=server.url, K3S_TOKEN=server.token)
    other.wait("Node password rejected, duplicate hostname")


def test_a_server_checks_its_own_node_against_its_password_file(server: Node) -> None:
    assert server.process
    server.process.terminate()
    server.process.wait(15)
    (server.root / "etc/rancher/node/password").write_text("another\n")
    server.start("server")
    server.wait("k3s is up and running", times=2)


def test_a_server_without_etcd_rejects_a_second_server(make: Callable[[str], Node]) -> None:
    alone, second = make("alone"), make("second")
    alone.start("server", K3S_TOKEN="secret-token")
    alone.wait("k3s is up and running")
    done = second.run("server", "--node-ip=127.0.0.1", K3S_URL=alone.url, K3S_TOKEN=alone.token)
    assert "etcd disabled" in done.stderr


def test_a_server_exits_if_its_port_is_in_use(server: Node, make: Callable[[str], Node]) -> None:
    port = f"--https-listen-port={server.port}"
    done = make("b").run("server", port, "--node-ip=127.0.0.1", K3S_TOKEN="x")
    assert "Address already in use" in done.stderr


def test_a_deleted_node_may_rejoin_with_another_password(server: Node, make: Callable[[str], Node]) -> None:
    agent = make("agent")
    agent.start("agent", K3S_URL=server.url, K3S_TOKEN=server.token)
    server.until(lambda: "agent" in server.nodes())
    agent.kill()
    assert server.run("kubectl", "delete", "node", "agent").returncode == 0
    assert "agent" not in server.nodes()
    (agent.root / "etc/rancher/node/password").unlink()
    agent.start("agent", K3S_URL=server.url, K3S_TOKEN=server.token)
    server.until(lambda: server.nodes().get("agent") is True)


@pytest.mark.parametrize(
    "data",
    [b"\x16\x03\x01\x00", b"GET / HTTP/1.1\r\n\r\n", b"\x00" * 5000, b""],
    ids=["half a handshake", "no TLS", "zeros", "silence"],
)
def test_clients_that_send_garbage_do_not_block_other_clients(server: Node, data: bytes) -> None:
    with socket.create_connection(("127.0.0.1", server.port), 5) as other:
        other.sendall(data)
        assert _get(server, "/ping") == (200, "pong")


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


def test_a_passwords_file_that_differs_from_the_datastore_and_is_newer_is_fatal(server: Node) -> None:
    started_again(server, K3S_AGENT_TOKEN="changed")
    server.kill()
    server.start("server")
    server.wait("cred/passwd newer than datastore")
    os.utime(server.root / "var/lib/rancher/k3s/server/cred/passwd", (0, 0))
    started_again(server)


def test_a_conversion_keeps_an_old_lease_for_ever_and_the_external_address_is_advertised(
    make: Callable[[str], Node],
) -> None:
    node = make("alone")
    node.start("server")
    node.wait("k3s is up and running")
    assert (
        "connection refused"
        in node.run("etcd-snapshot", "save", f"--etcd-server=https://127.0.0.1:{free_port()}").stderr
    )
    started_again(node, "--cluster-init", "--node-external-ip=192.168.1.5")
    assert read_leases(node.root / "var/lib/rancher/k3s/server/db/etcd/member/snap/db") == {
        "127.0.0.1": 0,
        "192.168.1.5": 15,
    }
    found = node.run("kubectl", "get", "--raw", "/api/v1/namespaces/default/endpoints/kubernetes").stdout
    assert json.loads(found)["subsets"][0]["addresses"] == [{"ip": "127.0.0.1"}, {"ip": "192.168.1.5"}]


def test_k3s_1_35_refuses_cgroup_v1_unless_the_kubelet_allows_it(make: Callable[[str], Node]) -> None:
    node = make("alone")
    (node.root / "sys/fs/cgroup").mkdir(parents=True)
    install_fake_k3s(node.root / "bin", node.root, version="v1.35.1+k3s1")
    node.start("server")
    node.wait("not run on a host using cgroup v1")
    started_again(node, "--kubelet-arg=fail-cgroupv1=false")


def test_etcd_data_needs_the_right_release_before_an_upgrade_and_allows_no_downgrade(
    make: Callable[[str], Node],
) -> None:
    node = make("alone")
    for version, words in (
        ("v1.36.1+k3s1", "k3s is up and running"),
        ("v1.37.0+k3s1", "etcd 3.7.0 cannot use the data of k3s v1.36.1"),
        ("v1.36.2+k3s1", "k3s is up and running"),
        ("v1.37.0+k3s1", "k3s is up and running"),
        ("v1.36.2+k3s1", "etcd 3.6.0 cannot use the data of k3s v1.37.0"),
    ):
        install_fake_k3s(node.root / "bin", node.root, version=version)
        (node.root / "log").write_text("")
        node.start("server", "--cluster-init")
        node.wait(words)
        node.kill()


def test_a_worker_opens_the_port_of_the_embedded_registry(make: Callable[[str], Node]) -> None:
    server, agent = make("server"), make("agent")
    server.start("server", "--embedded-registry")
    server.wait("k3s is up and running")
    agent.address = f"127.1.{agent.port >> 8}.{agent.port & 255}"
    agent.start("agent", K3S_URL=server.url, K3S_TOKEN=server.token)
    agent.wait(JOINED)
    socket.create_connection((agent.address, 5001), 10).close()
