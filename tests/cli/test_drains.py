"""Each command that removes a Node names the obstacles to its drain, and gets past a budget only on request."""

import asyncio
import json
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from kairos_app.api.client import Contact
from kairos_app.cli import kubeconfig
from kairos_app.cli.machines import drains, leave, node, role
from kairos_app.cli.plugins import plugin_commands
from tests.kubernetes.fake_cluster import fake_cluster, pod, template

COMMANDS = pytest.mark.parametrize(
    "command",
    [
        pytest.param((node.remove, "two", "--no-wait"), id="remove"),
        pytest.param((node.replace, "dead", "--no-wait"), id="replace"),
        pytest.param((role.set_role, "two", "none"), id="role"),
        pytest.param((leave.leave, "--no-wait"), id="leave"),
    ],
)


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    with fake_cluster(tmp_path, monkeypatch) as cluster:
        cluster.add_node("two")
        budget = {
            "kind": "PodDisruptionBudget",
            "metadata": {"namespace": "default", "name": "primary"},
            "spec": {"selector": {"matchLabels": {"app": "db"}}},
        }
        database = pod("db-0", template("db", nodeName="two", terminationGracePeriodSeconds=1800))
        others = [pod("db-1", template("db", nodeName="one")), pod("web", template("web", nodeName="two"))]
        cluster.add_at_once([budget, database, *others])
        for module in (drains, kubeconfig):
            monkeypatch.setattr(module, "fetch_kubeconfig", lambda _: cluster.host.kubeconfig.get_secret_value())
        yield cluster


@pytest.fixture(autouse=True)
def agent(cluster, monkeypatch):
    """The agent's API. After a request, the Node is cordoned, as a master would do."""
    answer = dict.fromkeys(("refusal", "is_me", "is_master", "is_etcd_member", "takes_master_role"), False)
    answer |= {"state": "present", "name": "two", "node": "two", "peer": "peer", "alive": True, "me": {"peer": "peer"}}
    answer |= {"successor": "new", "successor_node": "two", "request": {"node": "dead"}, "is_in_place": False}
    answer |= {"activities": [], "guests": [], "set_aside": [], "is_leaving": False, "other_etcd_members": 0}

    def request(*_):
        asyncio.run(cluster.api.patch("Node", "", "two", {"spec": {"unschedulable": True}}))
        return answer

    agent = SimpleNamespace(
        catch_up=lambda: Contact.CURRENT,
        status=lambda: answer,
        get=lambda *_: answer,
        text=lambda *_, query: json.dumps(answer),
        post=request,
        put=request,
    )
    for module in (node, role, leave):
        monkeypatch.setattr(module, "ApiClient", lambda _: agent)
    monkeypatch.setattr(node.Signer, "find", lambda *_: None)
    monkeypatch.setattr(node, "_replacement_plan", lambda *_, **__: ())
    monkeypatch.setattr(plugin_commands, "undeclared_commands", dict)
    monkeypatch.setattr(plugin_commands, "loss_handler_offers", dict)
    return agent


def run(command, *words):
    return CliRunner().invoke(command, [*words, "--yes"])


def pods_of(cluster):
    return {each["metadata"]["name"] for each in asyncio.run(cluster.api.list("Pod"))}


@COMMANDS
def test_the_plan_names_the_budget_and_only_the_option_stops_its_pod(cluster, command):
    assert "two: default/db-0 has the disruption budget primary" in run(*command).output
    assert "db-0" in pods_of(cluster)
    assert run(*command, "--ignore-budgets").exit_code == 0
    assert pods_of(cluster) == {"db-1", "web"}


def test_no_pod_is_stopped_in_a_dry_run_or_before_a_master_drains_the_node(cluster, agent):
    assert "budgets are ignored" in run(node.remove, "two", "--ignore-budgets", "--dry-run").output
    agent.post = lambda *_: None
    assert "no master has begun" in str(run(node.remove, "two", "--ignore-budgets", "--timeout=0s").exception)
    assert "db-0" in pods_of(cluster)


def test_the_plan_for_a_dead_machine_says_that_its_budgets_do_not_count(cluster, monkeypatch):
    nodes = cluster.store.nodes
    monkeypatch.setattr(cluster.store, "nodes", lambda _: nodes(grace=-1))
    plan = run(node.remove, "two", "--dry-run").output
    assert "deleted despite their budgets: default/db-0\n" in plan
    assert "--ignore-budgets" not in plan
    assert "30 min" not in plan


def test_the_option_reaches_a_removal_that_is_already_blocked(cluster, agent):
    run(node.remove, "two", "--no-wait")
    agent.get()["state"] = "removing"
    run(node.remove, "two", "--no-wait", "--ignore-budgets")
    assert "db-0" not in pods_of(cluster)


def test_without_access_to_kubernetes_the_plan_warns_and_the_option_is_refused(cluster):
    cluster.broken.add("pods")
    assert "kubectl get pdb -A" in run(node.remove, "two", "--dry-run").output
    assert "nothing was changed" in str(run(node.remove, "two", "--ignore-budgets").exception)


def test_the_grace_period_extends_only_the_default_timeout(monkeypatch):
    timeouts = []
    monkeypatch.setattr(leave, "Progress", timeouts.append)
    monkeypatch.setattr(leave, "wait_until_left", lambda *_: None)
    run(leave.leave)
    run(leave.leave, "--timeout=5m")
    assert timeouts == [2100, 300]
