"""The demo's JSON output, and its check that the cluster works."""

import json
from dataclasses import replace

import yaml

from kairos_core.crypto.token import parse_token
from kairos_testing.agents import Network
from kairos_testing.demo import DemoNode, DemoResult
from kairos_testing.kubernetes import Answers

MASTER = DemoNode("node-1", "12D3KooWA", "master", "10.1.0.1", True)
WORKER = DemoNode("node-2", "12D3KooWB", "worker", "10.1.0.2", True)
PINGS = {("node-1", "node-2"): 0.5, ("node-2", "node-1"): 1.5}


def result(nodes=(MASTER, WORKER), pings=PINGS) -> DemoResult:
    seconds = {"discovered": 0.1, "roles": 0.2, "vpn": 0.3, "engine": 0.4}
    return DemoResult(tuple(nodes), seconds, pings, 1.0, "kind: Config\n", "stand-in")


def test_the_demo_json_has_exactly_the_documented_fields() -> None:
    assert json.loads(json.dumps(result().document())) == {
        "nodes": [
            {"name": "node-1", "peer_id": "12D3KooWA", "role": "master", "vpn_ip": "10.1.0.1", "ready": True},
            {"name": "node-2", "peer_id": "12D3KooWB", "role": "worker", "vpn_ip": "10.1.0.2", "ready": True},
        ],
        "seconds": {"discovered": 0.1, "roles": 0.2, "vpn": 0.3, "engine": 0.4},
        "ping": {"pairs": 2, "ok": 2, "median_ms": 1.0},
        "kubeconfig": "kind: Config\n",
        "engine": "stand-in",
        "workload": None,
    }


def test_the_demo_json_counts_the_workload_checks() -> None:
    answers = Answers({("a", "b"): True, ("b", "a"): False}, {"a": True, "b": True}, {})
    assert replace(result(), workload=answers).document()["workload"] == {
        "pods": {"checks": 2, "ok": 1},
        "service": {"checks": 2, "ok": 2},
        "dns": {"checks": 0, "ok": 0},
    }
    assert answers.failures() == ["b -> pod on a"]


def test_the_demo_passes_with_one_master_and_no_lost_ping() -> None:
    assert result().fault() is None


def test_the_demo_fails_if_two_nodes_created_a_cluster() -> None:
    second = DemoNode("node-2", "12D3KooWB", "master/clusterinit", "10.1.0.2", True)
    assert "not 2: ['node-1', 'node-2']" in str(result(nodes=(MASTER, second)).fault())


def test_the_demo_fails_if_no_node_created_a_cluster() -> None:
    assert "not 0" in str(result(nodes=(WORKER,)).fault())


def test_the_demo_fails_if_a_ping_was_lost() -> None:
    lossy = result(pings=PINGS | {("node-1", "node-2"): None})
    assert lossy.document()["ping"]["ok"] == 1
    assert "node-1 -> node-2" in str(lossy.fault())


def test_a_new_test_network_gets_a_token_with_a_majority_quorum() -> None:
    one, other = Network.new(5), Network.new(5)
    assert one.token != other.token
    terms = parse_token(one.token).kairos
    assert terms is not None
    assert terms.quorum == 3
    assert one.token not in repr(one)


def test_cloud_config_is_the_same_for_every_node_and_accepts_overrides() -> None:
    network = Network.new(3, ha_masters=2)
    p2p = yaml.safe_load(network.cloud_config(role="none", minimum_nodes=1))["p2p"]
    assert p2p["network_token"] == network.token
    assert (p2p["role"], p2p["minimum_nodes"]) == ("none", 1)
    assert p2p["auto"] == {"ha": {"enable": True, "master_nodes": 2}}
    assert network.cloud_config() == network.cloud_config()
