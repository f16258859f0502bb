"""`kairos get-kubeconfig --user` and `kairos access`, against the fake API server.

tests/system/kubernetes/test_kubernetes.py checks the permissions of the kubeconfigs on a real cluster.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner, Result

from kairos_app.api.client import ApiClient
from kairos_app.builtin.access.connection import ledger_bucket
from kairos_app.builtin.access.records import record_revocation
from kairos_app.cli import kairos
from kairos_core import ClusterObjects, Finding, Severity, with_server
from kairos_core.kubernetes import objects as cluster_objects
from kairos_core.trust.signed_orders import OrderBook
from kairos_testing.k3s.in_process import api_server
from kairos_testing.served import ServedNode, served_node

VPN_ADDRESS = "10.1.0.7"


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[ServedNode]:
    with api_server(tmp_path) as kubeconfig, served_node(tmp_path) as node:
        node.control.config, node.control.direct_config = kubeconfig, with_server(kubeconfig, VPN_ADDRESS)
        yield node


def run(agent: ServedNode, *arguments: str, code: int = 0) -> Result:
    result = CliRunner().invoke(kairos, [*arguments, "--api", agent.unix], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


def issue(agent: ServedNode, user: str, *options: str, code: int = 0) -> Result:
    return run(agent, "get-kubeconfig", f"--user={user}", *options, code=code)


def listed(agent: ServedNode) -> Any:
    return json.loads(run(agent, "access", "list", "-o", "json").stdout)


def cluster_of(agent: ServedNode) -> ClusterObjects:
    return ClusterObjects(agent.control.config or "", "kairos-access")


def objects(agent: ServedNode, kind: str) -> Any:
    return asyncio.run(cluster_of(agent).list(kind))


def test_the_kubeconfig_of_a_user_has_a_token_and_no_admin_credentials(agent: ServedNode) -> None:
    result = issue(agent, "alice")
    config = yaml.safe_load(result.stdout)
    [user], [cluster] = config["users"], config["clusters"]
    assert (list(user["user"]), config["current-context"]) == (["token"], "alice@kairos")
    assert cluster["cluster"]["server"].startswith(f"https://{VPN_ADDRESS}:")
    assert user["user"]["token"] not in result.stderr + json.dumps(listed(agent))
    assert "Warning" not in result.stderr


def test_get_kubeconfig_prints_json_for_the_administrator_and_for_a_user(agent: ServedNode) -> None:
    admin = yaml.safe_load(run(agent, "get-kubeconfig").stdout)
    assert json.loads(run(agent, "get-kubeconfig", "-o", "json").stdout) == admin
    assert json.loads(issue(agent, "alice", "-o", "json").stdout)["current-context"] == "alice@kairos"


def test_the_default_access_is_the_view_role_for_30_days(agent: ServedNode) -> None:
    issue(agent, "alice")
    [access] = listed(agent)
    assert (access["role"], access["namespaces"], access["expired"]) == ("view", [], False)
    assert (datetime.fromisoformat(access["expires"]) - datetime.now(UTC)).days == 29
    assert run(agent, "access", "list").stdout.splitlines()[1].split() == ["alice", "view", "all", access["expires"]]


def test_the_admin_role_is_cluster_admin_unless_a_namespace_is_given(agent: ServedNode) -> None:
    issue(agent, "alice", "--role=admin")
    config = yaml.safe_load(issue(agent, "bob", "--role=admin", "-n", "default").stdout)
    assert [each["roleRef"]["name"] for each in objects(agent, "ClusterRoleBinding")] == ["cluster-admin"]
    assert [each["roleRef"]["name"] for each in objects(agent, "RoleBinding")] == ["admin"]
    assert config["contexts"][0]["context"]["namespace"] == "default"


def test_a_new_kubeconfig_replaces_the_service_account_and_role_of_the_same_user(agent: ServedNode) -> None:
    issue(agent, "alice", "--role=admin")
    [old] = listed(agent)
    assert "The previous kubeconfig of alice is revoked." in issue(agent, "alice", "-n", "default").stderr
    [new] = listed(agent)
    assert (new["role"], objects(agent, "ClusterRoleBinding")) == ("view", [])
    assert new["service_account"] != old["service_account"], "a cached old token must not get the new role"


def test_revoking_a_user_deletes_only_the_objects_of_that_user(agent: ServedNode) -> None:
    issue(agent, "al", "-n", "default", "-n", "kube-system")
    issue(agent, "al-ice")
    assert json.loads(run(agent, "access", "revoke", "al", "-o", "json").stdout)["revoked"] is True
    assert ([each["user"] for each in listed(agent)], objects(agent, "RoleBinding")) == (["al-ice"], [])
    assert "no user is named 'al'" in run(agent, "access", "revoke", "al", code=1).stderr


def test_the_access_list_marks_an_expired_kubeconfig(agent: ServedNode) -> None:
    issue(agent, "alice")
    [binding] = objects(agent, "ClusterRoleBinding")
    binding["metadata"]["annotations"]["kairos.io/expires"] = "2020-01-01T00:00:00Z"
    asyncio.run(cluster_of(agent).apply(binding))
    assert "2020-01-01T00:00:00Z (expired)" in run(agent, "access", "list").stdout


def test_a_warning_appears_if_the_api_server_shortens_the_token_lifetime(agent: ServedNode) -> None:
    assert "earlier than --ttl" in issue(agent, "alice", "--ttl=1000d").stderr
    assert (datetime.fromisoformat(listed(agent)[0]["expires"]) - datetime.now(UTC)).days == 364


def test_a_warning_appears_for_the_edit_role_in_all_namespaces(agent: ServedNode) -> None:
    assert "become an administrator" in issue(agent, "alice", "--role=edit").stderr


@pytest.mark.parametrize(
    ("option", "message"),
    [
        *((f"--user={name}", "not a valid user name") for name in ("", "A", "../a", "a,b=c", "a\n", "a..b", "a" * 51)),
        ("--user=system:admin", "not a valid user name"),
        ("--ttl=9m", "between 10m and 3650d"),
        ("--ttl=0", "between 10m and 3650d"),
        ("--namespace=missing", "does not exist"),
        ("--namespace=", "does not exist"),
        ("--namespace=kairos-access", "act as an administrator"),
        ("--namespace=kube-system", "act as an administrator"),
        *((f"--server={url}", "not the URL") for url in ("", "a:6443", "http://a", "https://a:x", "https://u:p@a")),
    ],
)
def test_an_invalid_option_leaves_the_existing_access_unchanged(agent: ServedNode, option: str, message: str) -> None:
    issue(agent, "alice")
    before = listed(agent)
    result = issue(agent, "alice", "--role=edit", option, code=1)
    assert (result.stdout, message in result.stderr, listed(agent)) == ("", True, before)


@pytest.mark.parametrize("option", ["--role=view", "--ttl=0", "--namespace=default", "--server=https://a"])
def test_get_kubeconfig_rejects_user_specific_options_if_no_user_is_given(agent: ServedNode, option: str) -> None:
    result = run(agent, "get-kubeconfig", option, code=2)
    assert (result.stdout, "require --user" in result.stderr) == ("", True)


def test_the_server_option_sets_the_address_and_a_tls_server_name(agent: ServedNode) -> None:
    result = issue(agent, "alice", "--server=https://k8s.example:443")
    cluster = yaml.safe_load(result.stdout)["clusters"][0]["cluster"]
    assert (cluster["server"], cluster["tls-server-name"]) == ("https://k8s.example:443", "kubernetes")
    assert "must be able to reach https://k8s.example:443" in result.stderr


def test_adding_a_wireguard_guest_is_suggested_only_if_the_user_has_none(agent: ServedNode) -> None:
    me = agent.control.node.me
    agent.control.buckets["vpn"] = {str(me.peer): {"address": VPN_ADDRESS}}
    assert f"run on {me.name}:\n  kairos vpn peer add alice " in issue(agent, "alice").stderr
    agent.control.change(me=replace(me, kind="operator"), networks={})
    advice = issue(agent, "alice").stderr
    assert ("guest, run:\n" in advice, f"--via {me.name}\n" in advice) == (True, True)
    agent.control.buckets["vpn-peers"] = {str(me.peer): {"restricted": {"alice": {}}}}
    assert "peer add" not in issue(agent, "alice").stderr
    assert f"kairos vpn peer remove alice --via {me.name}\n" in run(agent, "access", "revoke", "alice").stdout


def test_the_kubeconfig_names_all_masters_if_the_user_can_resolve_that_name(agent: ServedNode) -> None:
    def cluster() -> dict[str, str]:
        return json.loads(issue(agent, "alice", "--json").stdout)["clusters"][0]["cluster"]

    me = str(agent.control.node.me.peer)
    buckets = agent.control.buckets
    buckets["vpn"] = {me: {"address": VPN_ADDRESS}}
    buckets["names"] = {me: {"guests": True, "masters": "kairos"}}
    assert cluster()["server"].startswith("https://masters.kairos:")
    assert cluster()["tls-server-name"] == "kubernetes"
    assert "--allow nodes:53 " in issue(agent, "alice").stderr

    buckets["vpn-peers"] = {me: {"restricted": {"alice": {"allow": ["nodes:6443/tcp"]}}}}
    assert VPN_ADDRESS in cluster()["server"]
    del buckets["vpn-peers"]
    buckets["names"]["an older node"] = {"guests": True}
    assert VPN_ADDRESS in cluster()["server"]


def test_a_master_advises_adding_the_guest_on_the_computer_with_the_operator_key(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    me = agent.control.node.me
    agent.control.buckets["vpn"] = {str(me.peer): {"address": VPN_ADDRESS}}
    monkeypatch.setattr(agent.control, "order_book", lambda: OrderBook(me.peer, bytes(32)))
    advice = issue(agent, "alice").stderr
    assert ("computer with the operator key" in advice, f"--via {me.name}\n" in advice) == (True, True)


def lose_answers(monkeypatch: pytest.MonkeyPatch, request: str, count: int) -> list[str]:
    """Reset the connection after the API server has executed a matching request. Return the list of these requests."""
    real, lost = cluster_objects.request_server, []

    async def request_server(credentials: Any, line: str, *rest: Any) -> tuple[int, str]:
        answer = await real(credentials, line, *rest)
        if re.search(request, line) and len(lost) < count:
            lost.append(line)
            raise ConnectionResetError("Connection reset by peer")
        return answer

    monkeypatch.setattr(cluster_objects, "request_server", request_server)
    return lost


def test_creating_a_kubeconfig_is_retried_and_leaves_one_service_account(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost = lose_answers(monkeypatch, "POST .*/token", 2)
    assert "previous kubeconfig" not in issue(agent, "sam").stderr
    assert (len(lost), [each["role"] for each in listed(agent)]) == (2, ["view"])


def test_revoking_reports_success_if_the_answer_to_the_last_deletion_is_lost(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    issue(agent, "sam")
    lost = lose_answers(monkeypatch, "DELETE .*/serviceaccounts/", 1)
    assert "The kubeconfig of sam is revoked." in run(agent, "access", "revoke", "sam").stdout
    assert (len(lost), listed(agent)) == (1, [])


@pytest.mark.parametrize(("method", "outcome"), [("GET", "Nothing was revoked"), ("DELETE", "may still be valid")])
def test_a_revocation_that_times_out_reports_whether_anything_was_revoked(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch, method: str, outcome: str
) -> None:
    issue(agent, "sam")
    lose_answers(monkeypatch, method, 1)
    assert f"{outcome}. Run again: kairos access" in run(agent, "access", "revoke", "sam", "--timeout=0", code=1).stderr


@pytest.mark.parametrize("is_clock_wrong", [False, True])
def test_an_expired_revocation_is_deleted_only_if_the_clock_is_right(agent, monkeypatch, is_clock_wrong) -> None:
    status = agent.control.status()
    findings = (Finding("clock", Severity.WRONG, "it is ahead", code="clock-skew"),) * is_clock_wrong
    monkeypatch.setattr(agent.control, "status", lambda: replace(status, findings=findings))
    client = ApiClient(agent.unix)
    client.put({"user": "al", "expires": "2020-01-01T00:00:00Z", "revoked": True}, "ledger", "values", "access/al-1")
    record_revocation(client, "bob", [])
    assert ("access/al-1" in ledger_bucket(client, "values")) is is_clock_wrong
