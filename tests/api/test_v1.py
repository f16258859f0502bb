import asyncio
import dataclasses
import json
import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kairos_app.api import schema
from kairos_app.api import status as status_types
from kairos_app.api.app import build_app, route_table
from kairos_app.api.auth import make_guard
from kairos_app.api.json_codec import MAX_DEPTH
from kairos_app.api.schema import MachineShape, StatusShape
from kairos_app.control.interface import MachineStatus, NodeStatus
from kairos_core.agent.traffic import Traffic
from kairos_core.errors import ControlError, StoreError
from kairos_core.model import Finding, PeerId, Role, Severity
from kairos_core.registry.registry import load_plugins
from kairos_testing.control import FakeControl, fake_machine
from kairos_testing.served import ServedNode

OPERATIONS = [route for route in route_table(load_plugins()) if not route.is_static]

TWO = str(fake_machine(2).peer)


def names(described: Any) -> set[str]:
    return {each.name for each in dataclasses.fields(described)}


def test_the_status_response_contains_every_node_status_field(agent: ServedNode) -> None:
    status = agent.get("/api/v1/status")
    assert set(status) == names(StatusShape) == names(NodeStatus)
    assert set(status["me"]) == names(MachineShape) == names(MachineStatus)
    assert status["me"]["role"] == "master"
    assert status["machines"][1]["peer"] == TWO
    assert status["milestones"] == {"started": 1000.0, "discovered": 1001.5}


def test_the_machines_and_plugins_endpoints_agree_with_the_status_endpoint(agent: ServedNode) -> None:
    status = agent.get("/api/v1/status")
    assert agent.get("/api/v1/machines") == status["machines"]
    assert agent.get("/api/v1/plugins") == status["plugins"] != []


def test_the_api_writes_reads_and_deletes_a_typed_ledger_entry(agent: ServedNode) -> None:
    value = {"a": [1, 2.5, None, True, "é"], "b": {}}
    put = agent.ask("PUT", "/api/v1/ledger/b/k%2F1", json.dumps(value).encode())
    assert (put.status, put.json) == (200, {"bucket": "b", "key": "k/1", "value": value})
    assert agent.get("/api/v1/ledger/b/k%2F1") == put.json
    assert agent.get("/api/v1/ledger/b") == {"k/1": value}
    assert agent.get("/api/v1/ledger")["b"] == {"k/1": value}
    deleted = agent.ask("DELETE", "/api/v1/ledger/b/k%2F1")
    assert (deleted.status, deleted.body) == (204, b"")
    assert agent.ask("GET", "/api/v1/ledger/b/k%2F1").code == "no_entry"


def test_a_missing_resource_returns_404_with_an_error_code(agent: ServedNode) -> None:
    for path, code in (
        ("/api/v1/ledger/none", "no_bucket"),
        ("/api/v1/ledger/none/key", "no_entry"),
        ("/api/v1/nothing", "no_path"),
        ("/api/v1/status/", "no_path"),
    ):
        answer = agent.ask("GET", path)
        assert (answer.status, answer.code) == (404, code)
        assert answer.headers["content-type"] == "application/json"


def test_an_unsupported_method_gets_405_with_the_allowed_methods(agent: ServedNode) -> None:
    answer = agent.ask("PATCH", "/api/v1/ledger/b/k")
    assert (answer.status, answer.code) == (405, "bad_method")
    assert set(answer.headers["allow"].split(", ")) == {"GET", "HEAD", "PUT", "DELETE"}


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{",
        b"NaN",
        b"1e999",
        b"\xff",
        b"null",
        b'"\\ud800"',
        b'{"\\udfff":1}',
        b"18446744073709551616",
        b"9" * 5000,
        b"[" * 30000,
        b"[" * (MAX_DEPTH + 2) + b"]" * (MAX_DEPTH + 2),
    ],
)
def test_writing_a_value_that_the_ledger_cannot_store_returns_400(agent: ServedNode, body: bytes) -> None:
    answer = agent.ask("PUT", "/api/v1/ledger/b/k", body)
    assert (answer.status, answer.code) == (400, "bad_body")
    assert "b" not in agent.control.buckets


def test_the_largest_and_deepest_allowed_values_are_accepted(agent: ServedNode) -> None:
    for body in (b"18446744073709551615", b"-9223372036854775808", b"[" * MAX_DEPTH + b"]" * MAX_DEPTH):
        assert agent.ask("PUT", "/api/v1/ledger/b/k", body).status == 200


def test_nan_and_infinity_from_a_peer_become_null(agent: ServedNode) -> None:
    agent.control.buckets["b"] = {"k": [float("nan"), {"x": float("-inf")}, 1.0]}
    assert agent.get("/api/v1/ledger/b/k")["value"] == [None, {"x": None}, 1.0]
    assert agent.get("/api/ledger/b/k") == '[null,{"x":null},1.0]'


def test_the_api_returns_409_for_a_refused_write_and_503_for_a_storage_failure(agent: ServedNode) -> None:
    agent.control.refusal = ControlError("the bucket 'role' is closed.")
    assert agent.ask("PUT", "/api/v1/ledger/role/k", b"1").code == "refused"
    agent.control.refusal = StoreError("cannot save: the disk is full.")
    answer = agent.ask("DELETE", "/api/v1/ledger/role/k")
    assert (answer.status, answer.code) == (503, "store")


def test_an_internal_error_is_logged_and_its_details_are_not_returned(
    agent: ServedNode, caplog: pytest.LogCaptureFixture
) -> None:
    agent.control.refusal = RuntimeError("secret detail")
    answer = agent.ask("PUT", "/api/v1/ledger/b/k", b"1")
    assert (answer.status, answer.code) == (500, "defect")
    assert b"secret" not in answer.body
    assert "PUT /api/v1/ledger/b/k failed" in caplog.text


def test_setting_a_role_accepts_a_full_or_short_peer_id_or_a_name(agent: ServedNode) -> None:
    peer = PeerId.parse(TWO)
    for node, wanted, expected in (
        (TWO, "master", Role.MASTER),
        (TWO[-8:], "none", Role.NONE),
        ("node-2", "master/ha", Role.HA),
        ("node-2", "auto", None),
    ):
        answer = agent.ask("PUT", f"/api/v1/roles/{node}", json.dumps({"role": wanted}).encode())
        assert (answer.status, answer.json) == (200, {"peer": TWO, "role": wanted})
        assert agent.control.roles == {peer: expected}


def test_a_role_can_be_set_for_a_node_that_was_not_seen_yet(agent: ServedNode) -> None:
    peer = fake_machine(99).peer
    assert agent.ask("PUT", f"/api/v1/roles/{peer}", b'{"role":"worker"}').status == 200
    assert agent.control.roles == {peer: Role.WORKER}


def test_an_ambiguous_or_unknown_node_name_sets_no_role(agent: ServedNode) -> None:
    agent.control.change(machines=(fake_machine(1, name="same"), fake_machine(2, name="same")))
    duplicate = agent.ask("PUT", "/api/v1/roles/same", b'{"role":"worker"}')
    assert (duplicate.status, duplicate.code) == (409, "ambiguous")
    assert TWO in duplicate.json["error"]["message"]
    nobody = agent.ask("PUT", "/api/v1/roles/nobody", b'{"role":"worker"}')
    assert (nobody.status, nobody.code) == (404, "no_node")
    assert agent.control.roles == {}


@pytest.mark.parametrize("body", [b"{}", b'"worker"', b'{"role":"king"}', b'{"role":null}', b'{"role":"none","x":1}'])
def test_an_invalid_role_is_a_bad_request_that_lists_the_roles(agent: ServedNode, body: bytes) -> None:
    answer = agent.ask("PUT", "/api/v1/roles/node-2", body)
    assert (answer.status, answer.code) == (400, "bad_body")
    assert "master/clusterinit" in answer.json["error"]["message"]


def test_the_kubeconfig_route_returns_yaml_or_404_with_the_reason(agent: ServedNode) -> None:
    missing = agent.ask("GET", "/api/v1/kubeconfig")
    assert (missing.status, missing.code) == (404, "no_kubeconfig")
    assert "no master is ready" in missing.json["error"]["message"]
    agent.control.config = "kind: Config\n"
    answer = agent.ask("GET", "/api/v1/kubeconfig")
    assert (answer.body, answer.headers["content-type"]) == (b"kind: Config\n", "application/yaml")


@pytest.mark.parametrize(
    ("query", "host", "expected"),
    [
        ("", "localhost", b"local"),
        ("?direct=true", "localhost", b"direct"),
        ("", "192.0.2.7", b"direct"),
        ("?direct=false", "192.0.2.7", b"local"),
    ],
)
async def test_a_remote_client_gets_a_kubeconfig_without_the_local_load_balancer(
    query: str, host: str, expected: bytes
) -> None:
    control = FakeControl()
    control.config, control.direct_config = "local", "direct"
    guard = make_guard(Path("api.token"), "0.0.0.0", ())
    app, sent = build_app(control, guard, asyncio.Event()), asyncio.Queue[Any]()
    for source, name in [("127.0.0.1", host), (host.replace("localhost", "::ffff:127.0.0.1"), "localhost")]:
        headers = [(b"host", f"{name}:8080".encode()), (b"authorization", f"Bearer {guard.token}".encode())]
        scope = {"type": "http", "method": "GET", "raw_path": b"/api/v1/kubeconfig", "headers": headers}
        await app({**scope, "query_string": query[1:].encode(), "client": (source, 4711)}, sent.get, sent.put)
        assert (sent.get_nowait()["status"], sent.get_nowait()["body"]) == (200, expected)


def test_with_an_operator_key_the_api_token_gets_no_kubeconfig(agent: ServedNode, monkeypatch) -> None:
    agent.control.config = "kind: Config\n"
    token = {"Authorization": f"Bearer {agent.token}"}
    assert agent.ask("GET", "/api/v1/kubeconfig", headers=token, tcp=True).status == 200
    monkeypatch.setattr(agent.control, "order_book", lambda: SimpleNamespace(has_operator_key=True))
    assert agent.ask("GET", "/api/v1/kubeconfig", headers=token, tcp=True).code == "sign_in"
    assert agent.ask("GET", "/api/v1/kubeconfig").status == 200


def test_the_kubeconfig_parameter_direct_must_be_true_or_false(shared_agent: ServedNode) -> None:
    assert shared_agent.ask("GET", "/api/v1/kubeconfig?direct=yes").code == "bad_query"


def test_the_openapi_document_describes_every_route(agent: ServedNode) -> None:
    document = agent.get("/api/v1/openapi.json")
    routes = {(method.upper(), path) for path, methods in document["paths"].items() for method in methods}
    assert routes == {(operation.method, operation.path) for operation in OPERATIONS}
    names = set(re.findall(r'"#/components/schemas/([^"]+)"', json.dumps(document)))
    assert names <= set(document["components"]["schemas"])
    ids = [each["operationId"] for methods in document["paths"].values() for each in methods.values()]
    assert len(ids) == len(set(ids))


def test_the_openapi_document_says_where_a_token_is_needed(agent: ServedNode) -> None:
    paths = agent.get("/api/v1/openapi.json")["paths"]
    assert "security" in paths["/api/v1/kubeconfig"]["get"]
    assert "security" in paths["/api/v1/roles/{node}"]["put"]
    assert "security" not in paths["/api/v1/status"]["get"]


def test_every_response_has_a_date_header_and_is_not_cached(agent: ServedNode) -> None:
    for path in ("/api/v1/status", "/nowhere"):
        headers = agent.ask("GET", path).headers
        assert headers["cache-control"] == "no-store"
        assert headers["date"].endswith("GMT")


def test_a_head_request_returns_the_get_headers_without_a_body(agent: ServedNode) -> None:
    for path in ("/api/v1/status", "/api/v1/events"):
        answer = agent.ask("HEAD", path)
        assert (answer.status, answer.body) == (200, b"")


def test_the_metrics_include_dropped_packets_peers_startup_times_and_traffic(agent: ServedNode) -> None:
    agent.control.carried = Traffic(5, 6, 0, 0)
    answer = agent.ask("GET", "/metrics")
    assert answer.headers["content-type"].startswith("text/plain; version=")
    lines = answer.body.decode().splitlines()
    for line in (
        'kairos_drops_total{reason="unknown_key"} 4.0',
        "kairos_peers 2.0",
        "kairos_peers_alive 1.0",
        "kairos_ledger_entries 7.0",
        'kairos_milestone_timestamp_seconds{milestone="discovered"} 1001.5',
        'kairos_phase{phase="ready"} 1.0',
        'kairos_transport_bytes_total{direction="sent"} 6.0',
    ):
        assert line in lines
    assert any(line.startswith("process_open_fds ") for line in lines)


def test_the_doctor_route_returns_each_finding(agent: ServedNode) -> None:
    agent.control.findings = (Finding("clock", Severity.WRONG, "a day off", "timedatectl set-ntp true"),)
    assert agent.get("/api/v1/doctor") == [
        {"check": "clock", "verdict": "wrong", "message": "a day off", "remedy": "timedatectl set-ntp true"}
        | {"code": "", "subject": "", "commands": [], "kind": None}
    ]


def test_the_api_refuses_to_start_a_new_cluster_generation_unsafely_unless_forced(agent: ServedNode) -> None:
    path = "/api/v1/cluster/new-generation"
    agent.control.refusal = ControlError("the cluster lives")
    refused = agent.ask("POST", path, b'{"force": false}')
    assert (refused.status, refused.code) == (409, "refused")
    assert agent.ask("POST", path, b'{"force": true}').json == {"generation": 2}
    for body in (b"[]", b'{"force": 7}', b'{"now": true}'):
        assert agent.ask("POST", path, body).code == "bad_body"


def test_the_adopt_endpoint_selects_which_cluster_to_keep_by_name(agent: ServedNode) -> None:
    assert agent.ask("POST", "/api/v1/cluster/adopt", b'{"cluster_id": "k-2"}').json == {"cluster_id": "k-2"}
    assert agent.control.adopted == ["k-2"]
    assert agent.ask("POST", "/api/v1/cluster/adopt", b"{}").code == "bad_body"


def test_the_leave_endpoint_removes_the_node_gracefully_unless_forced(agent: ServedNode) -> None:
    me = str(agent.control.node.me.peer)
    assert agent.ask("POST", "/api/v1/leave", b"{}").json == {"peer": me}
    assert agent.ask("POST", "/api/v1/leave", b'{"force": true}').json == {"peer": me}
    assert agent.control.left == [False, True]
    for body in (b"[]", b'{"force": 7}', b'{"now": true}'):
        assert agent.ask("POST", "/api/v1/leave", body).code == "bad_body"
    agent.control.refusal = ControlError("the only master")
    assert agent.ask("POST", "/api/v1/leave", b"{}").status == 409


def test_the_api_exposes_the_state_and_requests_of_a_network_plugin(agent: ServedNode) -> None:
    assert agent.get("/api/v1/networks/vpn") == {"peers": 2, "interface": "kairos0"}
    assert agent.ask("GET", "/api/v1/networks/none").code == "no_network"
    agent.control.answer = {"done": True}
    order = {"peer_remove": {"name": "phone"}}
    answer = agent.ask("POST", "/api/v1/networks/vpn", json.dumps(order).encode())
    assert (answer.status, answer.json) == (200, {"done": True})
    assert agent.control.orders == [("vpn", order)]


@pytest.mark.parametrize("body", [b"[]", b"5", b"{", b'"peer_add"'])
def test_a_request_to_a_network_plugin_must_be_a_json_object(agent: ServedNode, body: bytes) -> None:
    answer = agent.ask("POST", "/api/v1/networks/vpn", body)
    assert (answer.status, answer.code) == (400, "bad_body")
    assert not agent.control.orders


def test_the_api_returns_409_when_a_network_plugin_refuses_a_request(agent: ServedNode) -> None:
    agent.control.refusal = ControlError("the name is taken")
    answer = agent.ask("POST", "/api/v1/networks/vpn", b"{}")
    assert (answer.status, answer.code) == (409, "refused")


@pytest.mark.parametrize("name", ["Status", "Machine", "Finding", "Activity"])
def test_the_clients_types_have_the_keys_that_the_server_sends(name):
    assert set(getattr(status_types, f"{name}Document").__annotations__) == names(getattr(schema, f"{name}Shape"))
