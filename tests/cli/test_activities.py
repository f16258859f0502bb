"""The work in progress in `kairos status`, and the warning before a command, against a real API server."""

import json
from dataclasses import replace

import pytest
from click.testing import CliRunner

from kairos_app.api.client import ApiClient
from kairos_app.cli import kairos
from kairos_app.cli.activities import warn_of_activities
from kairos_core.interfaces.job import Activity
from kairos_core.model import Role
from kairos_testing.control import fake_machine
from kairos_testing.served import served_node

ONE = fake_machine(1, Role.MASTER)
TWO = replace(fake_machine(2), alive=False)
MOVE = Activity(
    kind="volume-move",
    title="Move of the volume shop/db",
    machines=(ONE.peer, TWO.peer),
    message="copying\x1b[2J",
    follow_command="kairos volume list",
    stop_command="kairos volume cancel shop/db",
)
ROLLOUT = Activity(kind="rollout", title="Rollout 'Reboot'", machines=(ONE.peer,))


@pytest.fixture
def agent(tmp_path):
    with served_node(tmp_path) as node:
        facts = {"rollout": "Reboot: running", "reboot": "needed on node-1"}
        node.control.change(me=ONE, machines=(ONE, TWO), activities=(MOVE, ROLLOUT), facts=facts)
        yield node


def status(agent, *arguments):
    return CliRunner().invoke(kairos, ["status", *arguments, "--api", agent.unix], catch_exceptions=False).stdout


def test_the_status_lists_each_operation_once_and_keeps_its_text_as_text(agent):
    lines = status(agent).partition("NAME")[0].splitlines()[1:]
    assert "\x1b" not in lines[2]
    assert lines.pop(2).startswith("  Move of the volume shop/db: running; copying")
    assert lines == [
        "Reboot: needed on node-1",
        "In progress:",
        "    Machines: node-1, node-2 (offline)",
        "    To follow it: kairos volume list",
        "    To stop it: kairos volume cancel shop/db",
        "  Rollout 'Reboot': running",
        "    Machines: node-1",
        "",
    ]
    assert "In progress:" in status(agent, "--verbose")


def test_the_json_has_the_activities_and_keeps_the_facts(agent):
    document = json.loads(status(agent, "--json"))
    assert document["facts"]["rollout"] == "Reboot: running"
    assert document["activities"][1] == {
        "kind": "rollout",
        "title": "Rollout 'Reboot'",
        "machines": [str(ONE.peer)],
        "state": "running",
        "message": "",
        "follow_command": "",
        "stop_command": "",
    }


@pytest.mark.parametrize(
    ("machines", "named"), [(None, [MOVE, ROLLOUT]), ([TWO.peer], [MOVE]), ([fake_machine(3).peer], [])]
)
def test_a_warning_names_only_the_work_on_the_same_machines(agent, capsys, machines, named):
    warn_of_activities(ApiClient(agent.unix), machines)
    out, err = capsys.readouterr()
    assert (out, bool(err)) == ("", bool(named))
    assert [each for each in (MOVE, ROLLOUT) if each.title in err] == named


def test_a_warning_does_not_fail_without_an_agent(tmp_path, capsys):
    warn_of_activities(ApiClient(f"unix://{tmp_path}/none.sock"))
    assert capsys.readouterr() == ("", "")
