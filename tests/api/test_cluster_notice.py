"""A command says which of the user's clusters it has reached."""

from dataclasses import replace

import click
import pytest
from click.testing import CliRunner

from kairos_app.api.agent_address import Endpoint
from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import Cluster, ClusterNotice, known_clusters
from kairos_app.api.on_demand import ClusterBridge
from kairos_app.cli.options import api_option
from kairos_app.cli.progress import confirm, yes_option
from kairos_core import ControlError, Finding, Severity
from kairos_testing.served import served_node
from tests.api.test_clusters import add, directory, run

__all__ = ["directory"]

UNSELECTED = "Cluster: kairos, because none was selected. For another one (stage), add --cluster NAME.\n"


@pytest.fixture
def bridge(directory, tmp_path, monkeypatch):
    """The bridge of whichever cluster a command selects."""
    monkeypatch.setenv("KAIROS_AUTOSTART", "off")
    with served_node(tmp_path) as node:
        monkeypatch.setattr(ClusterBridge, "find", lambda _: node.unix)
        yield node


@click.command()
@api_option
@yes_option()
def erase(api, yes):
    for question in ("Erase?", "The backups too?"):
        ApiClient(api).get("status")
        confirm(question, yes=yes)


@pytest.mark.parametrize(
    ("names", "line", "notice"),
    [
        ("kairos", "status", ""),
        ("stage", "status", ""),
        ("kairos stage", "status", UNSELECTED),
        ("kairos stage", "status --json", UNSELECTED),
        ("kairos stage", "status --cluster stage", "Cluster: stage\n"),
        ("kairos stage", "--cluster stage status --json", ""),
        ("kairos a b c d e f g", "status", UNSELECTED.replace("stage", "a, b, c, d, e and 2 more")),
    ],
)
def test_the_cluster_is_named_on_standard_error(directory, bridge, names, line, notice):
    add(directory, *names.split())
    result = run(*line.split())
    assert (result.exit_code, result.stderr) == (0, notice)


def test_suggested_commands_select_the_same_cluster(directory, bridge, monkeypatch):
    add(directory, "kairos", "stage")
    finding = Finding("backup", Severity.WRONG, "there is none", "take one: kairos backup create")
    status = replace(bridge.control.status(), verdict=finding)
    monkeypatch.setattr(bridge.control, "status", lambda: status)
    assert "take one: kairos --cluster stage backup create" in run("status", "--cluster", "stage").stdout
    assert "take one: kairos backup create" in run("status").stdout
    assert "take one: kairos backup create" in run("status", "--cluster", "stage", "--json").stdout


def test_the_network_id_of_a_notification_selects_its_cluster(directory, bridge, monkeypatch):
    add(directory, "kairos", "stage")
    monkeypatch.setattr(Cluster, "network", lambda cluster: ("hash", {"stage": "shop"}.get(cluster.name, "home")))
    assert run("--cluster", "shop", "status").stderr == "Cluster: stage\n"
    assert "unknown cluster 'lab'" in run("--cluster", "lab", "status").stderr


def test_a_bridge_that_the_user_has_started_is_asked_for_its_cluster(directory, bridge, monkeypatch):
    add(directory, "kairos", "stage")
    monkeypatch.setattr("kairos_app.api.client.find_endpoints", lambda *_: (Endpoint.parse(bridge.unix),))
    assert "of the agent or bridge that runs here. For another one (kairos, stage)" in run("status").stderr
    status = replace(bridge.control.status(), network_hash=known_clusters()["stage"].network()[0])
    monkeypatch.setattr(bridge.control, "status", lambda: status)
    assert run("status").stderr.startswith("Cluster: stage, because none was selected. For another one (kairos)")
    assert not run("status", "--api", bridge.unix).stderr


@pytest.mark.parametrize(
    ("options", "is_terminal", "answer", "code"),
    [
        ("", True, "y", 1),
        ("", True, "", 1),
        ("", True, "stage", 1),
        ("", True, "kairos", 0),
        ("--cluster kairos", True, "y", 0),
        ("--yes", True, "n", 0),
        ("", False, "y", 0),
    ],
)
def test_on_a_terminal_only_its_name_confirms_a_change_of_an_unselected_cluster(
    directory, bridge, monkeypatch, *, options, is_terminal, answer, code
):
    add(directory, "kairos", "stage")
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: is_terminal)
    result = CliRunner().invoke(click.Group(commands=[erase]), f"erase {options}", input=f"{answer}\ny\n")
    assert result.exit_code == code, result.output
    assert result.stderr.count("Cluster: kairos") == 1
    assert ("nothing was changed" in str(result.exception)) == bool(code)


def test_the_notice_does_not_outlast_a_usage_error():
    assert run("status", "one", "two").exit_code == 2
    assert ClusterNotice.current() is None


def test_a_command_works_although_the_bridge_cannot_name_its_cluster(directory, bridge, monkeypatch):
    def fail():
        raise ControlError("there is no status")

    add(directory, "kairos", "stage")
    monkeypatch.setattr("kairos_app.api.client.find_endpoints", lambda *_: (Endpoint.parse(bridge.unix),))
    monkeypatch.setattr(bridge.control, "status", fail)
    result = run("ledger", "set", "values", "key", "1")
    assert result.exit_code == 0, result.output
