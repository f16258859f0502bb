"""The responses have exactly the format of EdgeVPN's API."""

import hashlib
import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from kairos_core.agent.traffic import Traffic
from kairos_core.errors import ControlError
from kairos_core.version import __version__
from kairos_testing.control import fake_machine
from kairos_testing.served import ServedNode

ONE, TWO, THREE = (str(fake_machine(number).peer) for number in (1, 2, 3))


def test_the_summary_counts_machines_services_and_entries(agent: ServedNode) -> None:
    agent.control.buckets["services"] = {"ssh": {"PeerID": ONE, "Name": "ssh"}}
    assert agent.get("/api/summary") == {
        "Files": 0,
        "Machines": 3,
        "Users": 0,
        "Services": 1,
        "BlockChain": 7,
        "OnChainNodes": 1,
        "Peers": 3,
        "NodeID": ONE,
    }


def test_the_machines_route_returns_edgevpn_fields_and_the_real_connection_state(agent: ServedNode) -> None:
    machines = agent.get("/api/machines")
    assert machines[1] == {
        "PeerID": TWO,
        "Hostname": "node-2",
        "OS": "linux",
        "Arch": "amd64",
        "Address": "10.1.0.2",
        "Version": __version__,
        "Connected": True,
        "OnChain": True,
        "Online": True,
    }
    assert [machine["Connected"] for machine in machines] == [True, True, False]


@pytest.mark.parametrize(("ours", "theirs"), [("x86_64", "amd64"), ("aarch64", "arm64"), ("riscv64", "riscv64")])
def test_architectures_are_reported_with_their_go_names(agent: ServedNode, ours: str, theirs: str) -> None:
    agent.control.change(machines=(replace(fake_machine(1), arch=ours),))
    assert agent.get("/api/machines")[0]["Arch"] == theirs


def test_only_the_peerstore_route_also_lists_offline_nodes(agent: ServedNode) -> None:
    assert agent.get("/api/nodes") == [{"ID": ONE, "Online": True}, {"ID": TWO, "Online": True}]
    assert agent.get("/api/peerstore")[2] == {"ID": THREE, "Online": False}


def test_the_ledger_gives_each_value_as_json_text(agent: ServedNode) -> None:
    agent.control.buckets["x"] = {"k": {"a": [1, None]}}
    assert agent.get("/api/ledger") == {"role": {"node-2": '"worker"'}, "x": {"k": '{"a":[1,null]}'}}
    assert agent.get("/api/ledger/role") == {"node-2": '"worker"'}
    assert agent.get("/api/ledger/role/node-2") == '"worker"'


def test_reading_an_unknown_bucket_or_key_returns_200_with_an_empty_result(agent: ServedNode) -> None:
    assert agent.get("/api/ledger/none") is None
    assert agent.get("/api/ledger/none/key") == ""
    assert agent.get("/api/ledger/role/none") == ""


def test_put_and_delete_requests_set_and_remove_a_ledger_value(agent: ServedNode) -> None:
    assert agent.ask("PUT", "/api/ledger/b/k/InYi").json == {"State": "Announcing"}
    assert agent.control.buckets["values"] == {"buckets/b/k": "InYi"}, (
        "a real node lets clients write to no other bucket"
    )
    assert agent.get("/api/ledger/b") == agent.get("/api/ledger")["b"] == {"k": '"InYi"'}
    assert agent.ask("DELETE", "/api/ledger/b/k").json == {"State": "Announcing"}
    assert "values" not in agent.control.buckets


def test_a_slash_inside_a_url_path_segment_is_not_a_separator(agent: ServedNode) -> None:
    assert agent.ask("PUT", "/api/ledger/a%2Fb/c%2Fd/e%2Ff%20g").status == 200
    assert agent.get("/api/ledger")["a/b"] == {"c/d": '"e/f g"'}
    assert agent.get("/api/ledger/a") is None


def test_a_user_value_cannot_imitate_an_entry_of_another_ledger_bucket(agent: ServedNode) -> None:
    agent.control.buckets["values"] = {"buckets/role/node-2": "master", "buckets/peers/x": 1}
    assert agent.get("/api/ledger") == {"role": {"node-2": '"worker"'}}
    assert agent.get("/api/ledger/role/node-2") == '"worker"'
    assert agent.get("/api/ledger/peers") is None


def test_the_healthcheck_bucket_has_a_recent_time_for_each_live_node(agent: ServedNode) -> None:
    times = agent.get("/api/ledger/healthcheck")
    assert set(times) == {ONE, TWO}
    assert datetime.now(UTC) - datetime.fromisoformat(json.loads(times[TWO])) < timedelta(minutes=15)


def test_a_service_that_two_masters_share_is_listed_once(agent: ServedNode) -> None:
    entry = {"services": {"db": [["", "TCP", 5432, 30001]]}, "current": True}
    agent.control.buckets["peers"] = {peer: {"network_id": "home"} for peer in (ONE, TWO, THREE)}
    agent.control.buckets["shares"] = {ONE: entry, TWO: entry, THREE: {"services": 7}}
    assert agent.get("/api/services") == [{"PeerID": TWO, "Name": "db.home"}]
    assert agent.get("/api/summary")["Services"] == 1


def test_deleting_a_bucket_deletes_all_its_keys(agent: ServedNode) -> None:
    agent.control.buckets["b"] = {"1": 1, "2": 2}
    assert agent.ask("DELETE", "/api/ledger/b").json == {"State": "Announcing"}
    assert "b" not in agent.control.buckets


def test_a_failed_write_returns_an_error(agent: ServedNode) -> None:
    agent.control.refusal = ControlError("only the author writes 'role'.")
    for method, path in (
        ("PUT", "/api/ledger/role/k/v"),
        ("DELETE", "/api/ledger/role"),
        ("DELETE", "/api/ledger/a/b"),
    ):
        answer = agent.ask(method, path)
        if path == "/api/ledger/a/b":
            assert answer.json["error"]["message"] == "only the author writes 'role'."
        assert (answer.status, answer.code) == (409, "refused")


def test_the_users_services_and_files_routes_return_only_edgevpn_fields(agent: ServedNode) -> None:
    agent.control.buckets |= {
        "users": {"u": {"PeerID": TWO, "Timestamp": "t", "Extra": 1}, "bad": "text"},
        "services": {"s": {"PeerID": ONE, "Name": "ssh"}, "odd": {"Name": 5}},
        "files": {"f": {"PeerID": ONE, "Name": "notes"}},
    }
    assert agent.get("/api/users") == [{"PeerID": TWO, "Timestamp": "t"}]
    assert agent.get("/api/services") == [{"PeerID": ONE, "Name": "ssh"}, {"PeerID": "", "Name": "5"}]
    assert agent.get("/api/files") == [{"PeerID": ONE, "Name": "notes"}]


def test_dns_records_are_written_and_read(agent: ServedNode) -> None:
    record = {"Regex": "web.*", "Records": {"A": "10.1.0.9"}}
    assert agent.ask("POST", "/api/dns", json.dumps(record).encode()).json == {"State": "Announcing"}
    agent.control.buckets["values"] |= {"dns/broken": 7, "site": "north"}
    assert agent.get("/api/dns") == [record]
    assert agent.get("/api/ledger/dns") == {"web.*": '{"A":"10.1.0.9"}', "broken": "7"}
    assert agent.get("/api/ledger/values") == {"site": '"north"'}
    assert agent.ask("DELETE", "/api/ledger/dns/web.*").status == 200
    assert agent.get("/api/dns") == []


@pytest.mark.parametrize("body", [b"", b"{", b"[]", b'{"Regex":1,"Records":{}}', b'{"Regex":"","Records":{}}'])
def test_an_invalid_dns_record_is_a_bad_request(agent: ServedNode, body: bytes) -> None:
    answer = agent.ask("POST", "/api/dns", body)
    assert (answer.status, answer.code) == (400, "bad_body")


def test_the_blockchain_endpoint_returns_the_ledger_and_its_hash(agent: ServedNode) -> None:
    block = agent.get("/api/blockchain")
    assert list(block) == ["Index", "Timestamp", "Storage", "Hash", "PrevHash"]
    assert block["Storage"] == {"role": {"node-2": '"worker"'}}
    assert block["Index"] == 7
    text = json.dumps(block["Storage"], separators=(",", ":"))
    assert block["Hash"] == hashlib.sha256(text.encode()).hexdigest()


def test_the_bandwidth_routes_return_404_unless_traffic_is_counted(agent: ServedNode) -> None:
    for path in ("/api/metrics", "/api/metrics/peer", "/api/metrics/protocol/datagrams"):
        assert agent.ask("GET", path).status == 404
    agent.control.carried = Traffic(received=10, sent=20, receive_rate=1.5, send_rate=2.5)
    carried = {"TotalIn": 10, "TotalOut": 20, "RateIn": 1.5, "RateOut": 2.5}
    assert agent.get("/api/metrics") == carried
    assert agent.get("/api/metrics/peer") == {TWO: carried}
    assert agent.get(f"/api/metrics/peer/{TWO}") == carried
    assert agent.get(f"/api/metrics/peer/{ONE}")["TotalIn"] == 0
    assert agent.get("/api/metrics/protocol") == {"datagrams": carried}
    assert agent.get("/api/metrics/protocol/datagrams") == carried
