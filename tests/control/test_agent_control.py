import asyncio
import json
import os
import re

import pytest

from kairos_app.api.route import Call
from kairos_app.builtin.edgevpn_api.routes import OPERATIONS
from kairos_app.control.agent_control import AgentControl, as_json
from kairos_app.control.elastic_ip import is_at_other_site
from kairos_app.control.node_report import figures
from kairos_app.kubeconfig.errors import NOT_SHARED_YET
from kairos_core.agent.agent import Node
from kairos_core.cluster.actions import Actions
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.config import parse_config
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.token import format_token
from kairos_core.errors import ControlError, NetworkError, StoreError
from kairos_core.interfaces.job import Job
from kairos_core.ledger import quota
from kairos_core.ledger.buckets import CLUSTERS, REPORTS
from kairos_core.ledger.quota import MAKES_ROOM
from kairos_core.model import Finding, PeerId, Role, Severity
from kairos_core.registry.registry import load_plugins
from kairos_testing.transports import token_for_test

KUBECONFIG = """\
apiVersion: v1
kind: Config
clusters: [{name: default, cluster: {server: 'https://127.0.0.1:6443', certificate-authority-data: Q0E=}}]
contexts: [{name: default, context: {cluster: default, user: default}}]
users: [{name: default, user: {client-certificate-data: Q0VSVA==, client-key-data: hush}}]
current-context: default
"""


@pytest.fixture
async def node(tmp_path):
    """A complete node that has published its `peers` entry, but is not running."""
    plugins = load_plugins()
    text = f"#cloud-config\nhostname: edge-1\np2p:\n  network_token: {format_token(token_for_test())}\n"
    node = Node(parse_config([("test", text)], plugins.sections()), plugins, tmp_path)
    node._introduce()
    yield node
    node.driver._store.close()
    node.driver._thread.shutdown()


@pytest.fixture
def control(node):
    return AgentControl(node)


def decide(node, init: PeerId) -> Decision:
    durable = node.reconciler.actions.local.durable
    decision = Decision("kairos-1", init, durable.incarnation)
    node.reconciler.reconciler.actions = Actions(
        LocalState(durable), decision=decision, phase="ready", role=Role.MASTER
    )
    return decision


def test_json_conversion_turns_bytes_and_keys_into_text():
    assert as_json({b"k": [b"\x00\xff", 1, None, {"n": {"deep": b""}}]}) == {
        "b'k'": ["AP8=", 1, None, {"n": {"deep": ""}}]
    }


async def test_the_status_of_a_new_node_lists_the_node_itself(control, node):
    status = control.status()
    assert (status.me.name, status.me.peer, status.me.role) == ("edge-1", node.driver.me, None)
    assert [machine.name for machine in status.machines] == ["edge-1"]
    assert control.machines() == status.machines
    assert status.warnings == ()
    assert {row["chosen"] for row in status.plugins} == {"", "yes"}


async def test_findings_and_warnings_show_a_machine_name_instead_of_its_short_peer_id(control, node):
    node.jobs._errors["backup"] = f"the copy on {node.driver.me.short} is damaged"
    assert control.status().warnings == ("the copy on edge-1 is damaged",)
    assert "the copy on edge-1 is damaged" in " ".join(finding.message for finding in control.doctor())


async def test_the_status_ignores_what_this_node_reported_before_its_restart(control, node):
    before = {"role": "master", "engine": "ready", "phase": "ready", "message": "", "address": "10.1.0.1"}
    node.driver.publish(REPORTS, str(node.driver.me), before)
    me = control.status().me
    assert (me.role, me.engine, me.address) == (None, "", None)


async def test_clock_store_and_discovery_errors_appear_as_status_warnings(control, node):
    node.driver.store_error, node.driver.store_damage = "the disk is full", "the ledger was set aside"
    node.reconciler.save_error = "cannot save"
    node.discovery_errors["mdns"] = "no socket"
    for number in (1, 2):
        node.driver.clock.heard(PeerId(bytes([number]) * 32), node.driver.clock.own_ms() + 86_400_000)
    clock, *others = control.status().warnings
    assert "behind the network's" in clock
    assert others == ["the ledger was set aside", "cannot save", "the disk is full", "no socket"]


async def test_a_status_runs_the_checks_of_a_job_only_once(control, node):
    class Counting(Job):
        checks = 0

        async def run(self, host):
            pass

        def examine(self):
            self.checks += 1
            return []

    job = Counting()
    node.parts.jobs["counting"] = job
    control.status()
    assert job.checks == 1


async def test_dns_records_can_be_written_in_the_edgevpn_format(control):
    call = Call(control, {}, {}, b'{"Regex": "web", "Records": {"A": "10.1.0.9"}}', asyncio.Event())
    [post] = [each for each in OPERATIONS if (each.method, each.path) == ("POST", "/api/dns")]
    await post.handler(call)
    assert control.ledger("values") == {"values": {"dns/web": {"A": "10.1.0.9"}}}


async def test_the_api_cannot_write_to_ledger_buckets_reserved_for_agents(control):
    await control.put("values", "k", {"a": [1, 2.5, None, True]})
    assert control.ledger("values") == {"values": {"k": {"a": [1, 2.5, None, True]}}}
    await control.delete("values", "k")
    assert control.ledger("values") == {}
    for bucket in ("peers", "leases", "registers", "secrets", "claims", "anything"):
        with pytest.raises(ControlError, match="is not writable"):
            await control.put(bucket, "k", 1)


@pytest.mark.parametrize(
    ("key", "value"), [("", 1), ("k" * 200, 1), ("k", "x" * 20_000), ("k", 1 << 80), ("k", [[[]]] * 1)]
)
async def test_an_invalid_key_or_value_is_refused_with_a_control_error(control, key, value):
    if value == [[[]]]:
        for _ in range(2000):
            value = [value]
    with pytest.raises(ControlError):
        await control.put("values", key, value)
    assert control.ledger("values") == {}


async def test_a_ledger_write_that_cannot_be_saved_raises_an_error_but_stays_in_memory(control, node, monkeypatch):
    def full(batch):
        raise StoreError("the disk is full")

    monkeypatch.setattr(node.driver._store, "save", full)
    with pytest.raises(StoreError, match="written, but not saved on this machine yet: the disk is full"):
        await control.put("values", "k", 1)
    assert control.ledger("values") == {"values": {"k": 1}}


async def test_watch_yields_changes_as_json_values(control):
    changes = control.watch()
    first = asyncio.ensure_future(anext(changes))
    await asyncio.sleep(0)
    await control.put("values", "k", {"a": 1})
    assert await first == ("values", "k", {"a": 1})
    await changes.aclose()


async def test_a_role_can_be_set_and_cleared_only_for_known_nodes(control, node):
    await control.set_role(node.driver.me, Role.WORKER)
    assert control.ledger("roles") == {"roles": {str(node.driver.me): {"role": "worker"}}}
    await control.set_role(node.driver.me, None)
    assert control.ledger("roles") == {}
    with pytest.raises(ControlError, match="no node of this network is called"):
        await control.set_role(PeerId(b"x" * 32), Role.WORKER)


async def test_a_worker_cannot_promote_a_node_after_the_election(control, node):
    await control.set_role(node.driver.me, Role.HA)
    decide(node, PeerId(b"m" * 32))
    with pytest.raises(ControlError, match="Run the command on a master, or on a machine that runs: kairos bridge"):
        await control.set_role(node.driver.me, Role.HA)
    await control.set_role(node.driver.me, Role.WORKER)


async def test_the_error_explains_why_no_kubeconfig_is_available(control, node):
    with pytest.raises(ControlError, match="there is no cluster yet"):
        control.kubeconfig()
    decision = decide(node, node.driver.me)
    with pytest.raises(ControlError, match="no master is ready yet"):
        control.kubeconfig()
    node.reconciler.vault.share(decision.cluster_id, "kubeconfig", KUBECONFIG, [], View(me=node.driver.me))
    with pytest.raises(ControlError, match="has no address that other machines can reach"):
        control.kubeconfig()
    node.reconciler.vault.share(decision.cluster_id, "kubeconfig", "no: config", [], View(me=node.driver.me))
    node.driver.publish(CLUSTERS, f"{decision.cluster_id}/{node.driver.me}", {"endpoint": "10.1.0.7"})
    with pytest.raises(ControlError, match="is not a kubeconfig"):
        control.kubeconfig()


@pytest.mark.parametrize(("is_online", "reason"), [(True, NOT_SHARED_YET), (False, "no master is online")])
async def test_a_kubeconfig_is_expected_only_from_a_master_that_is_online(control, node, is_online, reason):
    me, master = node.driver.me, PeerId(b"m" * 32)
    decide(node, master)
    alive = frozenset({me, master} if is_online else {me})
    node.reconciler.look = lambda: View(me=me, alive=alive, reports={master: Report(engine="ready")})
    with pytest.raises(ControlError, match=re.escape(reason)):
        control.kubeconfig()


async def test_a_bridge_says_what_the_nodes_wait_for(control, node):
    me, other = node.driver.me, PeerId(b"m" * 32)
    node.kind = "operator"
    reports = {other: Report(message="1 of 2 nodes are here")}
    nodes = {other: NodeEntry(other)}
    node.reconciler.look = lambda: View(me=me, alive=frozenset({me, other}), nodes=nodes, reports=reports)
    with pytest.raises(ControlError, match="there is no cluster yet: 1 of 2 nodes are here"):
        control.kubeconfig()


async def test_the_kubeconfig_points_to_the_api_server_of_the_master(control, node):
    decision = decide(node, node.driver.me)
    node.reconciler.vault.share(decision.cluster_id, "kubeconfig", KUBECONFIG, [], View(me=node.driver.me))
    node.driver.publish(CLUSTERS, f"{decision.cluster_id}/{node.driver.me}", {"endpoint": "10.1.0.7"})
    assert "https://10.1.0.7:6443" in control.kubeconfig()


@pytest.mark.parametrize(("elastic_ip", "expected"), [("192.168.1.110", True), ("192.88.99.9", False)])
async def test_only_a_private_elastic_ip_is_out_of_reach_without_a_master_nearby(node, elastic_ip, expected):
    assert is_at_other_site(node, elastic_ip, {PeerId(b"m" * 32)}) is expected


async def test_a_worker_is_told_where_to_get_the_kubeconfig(control, node):
    decide(node, PeerId(b"m" * 32))
    node.reconciler.reconciler.actions = Actions(
        node.reconciler.actions.local, decision=node.reconciler.actions.decision, role=Role.WORKER
    )
    with pytest.raises(ControlError, match="kairos bridge"):
        control.kubeconfig()


async def test_the_status_and_the_ledger_listing_contain_no_secret(control, node):
    decision = decide(node, node.driver.me)
    node.reconciler.vault.share(decision.cluster_id, "kubeconfig", KUBECONFIG, [], View(me=node.driver.me))
    assert "hush" not in repr(control.status()) + json.dumps(control.ledger())


async def test_a_network_plugin_that_is_not_running_refuses_requests(control):
    assert control.network("vpn") == {}
    assert control.status().networks["vpn"] == {}
    with pytest.raises(ControlError, match="the VPN is not up on this node"):
        await control.order("vpn", {"peer_show": {"name": "phone"}})


async def test_the_error_for_an_unknown_network_plugin_lists_the_known_ones(control):
    with pytest.raises(ControlError, match=r"no network 'wan'; it has: .*vpn"):
        control.network("wan")
    with pytest.raises(ControlError, match="no network 'wan'"):
        await control.order("wan", {})


async def test_a_network_plugin_that_raises_an_exception_does_not_break_the_status(control, monkeypatch, caplog):
    def fail(_self):
        raise RuntimeError("broken")

    monkeypatch.setattr("kairos_net_vpn.network.VpnNetwork.state", fail)
    status = control.status()
    assert status.networks["vpn"] == {"failed": 1}
    assert status.network_id
    assert "broken" in control.network("vpn")["error"]
    assert "the network vpn failed to report its state" in caplog.text


def test_only_numeric_values_in_a_network_plugins_state_become_metrics():
    assert figures({"peers": 2, "rate": 0.5, "up": True, "name": "x", "list": [1]}) == {"peers": 2, "rate": 0.5}


async def test_doctor_continues_when_a_network_plugins_check_fails(control, node, monkeypatch):
    [(network, _)] = node.parts.networks
    found = Finding("VPN peers", Severity.WRONG, "node-2 cannot be reached", "let UDP in")
    monkeypatch.setattr(network, "examine", lambda: [found])
    assert found in control.doctor()

    def fail():
        raise RuntimeError("a mistake")

    monkeypatch.setattr(network, "examine", fail)
    findings = control.doctor()
    assert [(each.check, each.verdict) for each in findings if "a mistake" in each.message] == [("vpn", Severity.WRONG)]
    assert "plugins" in {each.check for each in findings}


async def test_status_and_doctor_warn_before_the_ledger_is_full(control, node, monkeypatch):
    monkeypatch.setattr(quota, "MAX_PER_AUTHOR", 30)
    monkeypatch.setattr(quota, "LEFT_PER_AUTHOR", 20)
    for number in range(7):
        node.driver.publish("values", f"key {number}", number)
    assert (control.status().warnings, [f for f in control.doctor() if f.check == "ledger"]) == ((), [])
    node.driver.publish("values", "key 7", 7)
    (found,) = [finding for finding in control.doctor() if finding.check == "ledger"]
    assert (found.verdict, found.remedy) == (Severity.NOTE, MAKES_ROOM)
    assert "80% full (values that this machine has set: 8 of 10; edge-1 uses the most" in found.message
    assert control.status().warnings == (f"{found.message}. To fix it: {MAKES_ROOM}",)
    for number in range(8, 10):
        node.driver.publish("values", f"key {number}", number)
    with pytest.raises(ControlError, match="kairos ledger delete values KEY"):
        await control.put("values", "one more", 1)
    (found,) = [finding for finding in control.doctor() if finding.check == "ledger"]
    assert found.verdict is Severity.WRONG
    assert "no new value can be set here. Machines can still join" in found.message
    await control.delete("values", "key 0")
    await control.put("values", "one more", 1)


async def test_the_status_warns_while_the_node_cannot_publish_its_state_to_peers(control, node, monkeypatch):
    monkeypatch.setattr(quota, "MAX_PER_AUTHOR", 1)
    await node.reconciler.run_once()
    assert any("cannot write reports/" in warning for warning in control.status().warnings)
    monkeypatch.undo()
    await node.reconciler.run_once()
    assert not any("cannot write" in warning for warning in control.status().warnings)


async def test_an_entry_that_does_not_fit_is_a_finding_even_if_the_job_ignores_the_error(control, node):
    def subjects():
        return {each.subject for each in control.doctor() if each.code == "entry-not-published"}

    with pytest.raises(NetworkError):
        node.job_host.publish("inventory", {"rows": "x" * 20_000})
    assert subjects() == {"inventory"}
    assert any("at most 16,384" in warning for warning in control.status().warnings)
    node.job_host.publish("inventory", {"rows": "few"})
    assert not subjects()


async def test_the_agent_reports_a_full_disk_under_its_own_name(control, monkeypatch) -> None:
    def problems():
        return [each for each in control.doctor()[1:] if each.code == "disk-nearly-full"]

    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((4096, 4096, 1000, 1, 1, 0, 0, 0, 0, 255)))
    [finding] = problems()
    assert finding.verdict is Severity.WRONG
    assert finding.subject.startswith("edge-1 /")
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((4096, 4096, 1000, 900, 900, 0, 0, 0, 0, 255)))
    assert problems() == []


async def test_a_machine_with_a_key_from_a_damaged_file_is_asked_to_replace_it(control, node, monkeypatch):
    assert "identity-guessable" not in [each.code for each in control.status().findings]
    monkeypatch.setattr(node.driver.gossip, "identity", Identity(bytes(32)))
    [finding] = [each for each in control.status().findings if each.code == "identity-guessable"]
    assert finding.commands[1:] == ("kairos leave", "kairos join")
