"""The fake k3s checks tokens and node passwords, and rotates its token."""

from __future__ import annotations

import functools
import http.client
import os
import ssl
from collections.abc import Callable

import pytest

from tests.testing.k3s.process.node import JOINED, Node, started_again

pytestmark = pytest.mark.system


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
    assert "token error ID" in done.stderr
    assert server.token == old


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


def test_a_passwords_file_that_differs_from_the_datastore_and_is_newer_is_fatal(server: Node) -> None:
    started_again(server, K3S_AGENT_TOKEN="changed")
    server.kill()
    server.start("server")
    server.wait("cred/passwd newer than datastore")
    os.utime(server.root / "var/lib/rancher/k3s/server/cred/passwd", (0, 0))
    started_again(server)
