"""The datastores of the fake k3s: etcd's quorum and members, SQLite, and external databases."""

from __future__ import annotations

import http.client
import json
import shutil
import signal
import ssl
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from kairos_testing.database_files import read_leases
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.k3s.kubeconfig import Administrator
from kairos_testing.ports import free_port
from tests.testing.k3s.process.node import JOINED, Node, started_again

pytestmark = pytest.mark.system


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
        "this server is not a member of the etcd cluster. "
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
    second.until(lambda: second.run("kubectl", "delete", "node", "first").returncode == 0, "it has a leader")
    server.wait("This node has been removed from the cluster")
    assert server.nodes() == {}
    server.kill()
    second.until(lambda: second.nodes() == {"second": True})
    refused = server.run("server", "--cluster-init", K3S_TOKEN=server.token)
    assert (refused.returncode, "tombstone file has been detected but --server is empty" in refused.stderr) == (1, True)
    server.start("server", f"--server={second.url}", K3S_TOKEN=server.token)
    server.until(lambda: server.nodes() == {"first": True, "second": True})


def test_a_server_without_etcd_rejects_a_second_server(make: Callable[[str], Node]) -> None:
    alone, second = make("alone"), make("second")
    alone.start("server", K3S_TOKEN="secret-token")
    alone.wait("k3s is up and running")
    done = second.run("server", "--node-ip=127.0.0.1", K3S_URL=alone.url, K3S_TOKEN=alone.token)
    assert "etcd disabled" in done.stderr


def test_a_conversion_keeps_an_old_lease_for_ever_and_the_external_address_is_advertised(
    make: Callable[[str], Node],
) -> None:
    node = make("alone")
    node.start("server")
    node.wait("k3s is up and running")
    assert (
        "failed to get CA certs"
        in node.run("etcd-snapshot", "save", f"--etcd-server=https://127.0.0.1:{free_port()}").stderr
    )
    started_again(node, "--cluster-init", "--node-external-ip=192.168.1.5")
    assert read_leases(node.root / "var/lib/rancher/k3s/server/db/etcd/member/snap/db") == {
        "127.0.0.1": 0,
        "192.168.1.5": 15,
    }
    found = node.run("kubectl", "get", "--raw", "/api/v1/namespaces/default/endpoints/kubernetes").stdout
    assert json.loads(found)["subsets"][0]["addresses"] == [{"ip": "127.0.0.1"}, {"ip": "192.168.1.5"}]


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


def test_only_one_of_two_servers_wins_a_create_or_a_conflicting_update(server: Node, second: Node) -> None:
    secrets = "/api/v1/namespaces/default/secrets"
    clients = [Administrator.read(each.root / "etc/rancher/k3s/k3s.yaml") for each in (server, second)]

    def race(method: str, path: str, metadata: dict[str, str]) -> None:
        def send(client: Administrator) -> int:
            return client.ask(method, path, {"metadata": metadata, "data": {method: client.server}})[0]

        with ThreadPoolExecutor() as pool:
            answers = list(pool.map(send, clients))
        assert sorted(answers) == [200, 409]
        winner = clients[answers.index(200)].server
        for client in clients:
            assert json.loads(client.ask("GET", f"{secrets}/key")[1])["data"][method] == winner

    second.until(lambda: all(client.ask("GET", "/readyz")[0] == 200 for client in clients))
    race("POST", secrets, {"name": "key"})
    race("PATCH", f"{secrets}/key", {"resourceVersion": "1"})
    server.kill()
    assert clients[1].ask("POST", secrets, {"metadata": {"name": "other"}})[0] == 503
