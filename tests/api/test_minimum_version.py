"""Commands and upgrades refuse a Kairos that is older than the minimum version."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

from kairos_app.api.client import ApiClient
from kairos_app.api.minimum_version import member_versions, refuse_old_versions
from kairos_app.cli import kairos
from kairos_app.health.summary import MachineState
from kairos_core.errors import ControlError
from kairos_testing.served import served_node


@pytest.fixture
def node(tmp_path):
    with served_node(tmp_path) as served:
        yield served


def run(node, line):
    return CliRunner().invoke(kairos, [*line.split(), "--api", node.unix])


def change_offline_machine(node, **fields):
    *online, offline = node.control.node.machines
    node.control.change(machines=(*online, replace(offline, **fields)))


@pytest.mark.parametrize(
    ("kind", "advice"), [("node", "systemctl restart kairos"), ("operator", "start it again with this Kairos")]
)
def test_a_command_sends_nothing_to_an_old_agent_or_bridge(node, kind, advice):
    node.control.change(me=replace(node.control.node.me, kind=kind, version="0.7.0"))
    result = run(node, "ledger set notes colour blue")
    assert result.exit_code == 1
    assert "runs Kairos 0.7.0, and this command needs 0.8.0 or later" in result.output
    assert advice in result.output
    assert "notes" not in node.control.buckets


@pytest.mark.parametrize("version", ["0.8.0", "0.10.0", "1.0.0rc1"])
def test_a_command_works_with_the_minimum_version_and_later_ones(node, version):
    node.control.change(me=replace(node.control.node.me, version=version))
    result = run(node, "ledger set notes colour blue")
    assert result.exit_code == 0, result.output
    assert node.control.buckets["notes"] == {"colour": "blue"}


def test_an_old_machine_stops_an_upgrade_although_it_is_offline(node):
    change_offline_machine(node, version="0.7.0\x1b[2J")
    with pytest.raises(
        ControlError, match=r"nothing was changed.*\(node-3 has 0\.7\.0\).*install 0\.8\.0.*node remove"
    ):
        refuse_old_versions(member_versions(ApiClient(node.unix).status()))


@pytest.mark.parametrize("fields", [{"state": MachineState.REMOVED}, {"kind": "operator"}])
def test_removed_machines_and_other_laptops_do_not_count(node, fields):
    change_offline_machine(node, version="0.7.0", **fields)
    assert [name for name, _ in member_versions(ApiClient(node.unix).status())] == ["node-1", "node-2"]


@pytest.mark.parametrize(("current", "is_refused"), [("0.8.0-a", True), ("99.0.0-b", False)])
def test_the_self_test_of_a_new_archive_stops_the_upgrade_of_an_earlier_command(
    node, tmp_path, monkeypatch, current, is_refused
):
    tree = tmp_path / "99.0.0-b"
    tree.mkdir()
    (tree / "BUILD").write_text(tree.name)
    (tmp_path / "current").symlink_to(current)
    monkeypatch.setattr("kairos_app.cli.agent.self_commands.running_tree", lambda: tree)
    monkeypatch.setattr("kairos_app.cli.bridges.local_agent.AGENT_SOCKET", node.listen.socket)
    change_offline_machine(node, version="0.7.0")
    result = CliRunner().invoke(kairos, ["self", "test"])
    assert (result.exit_code, "node-3 has 0.7.0" in result.output) == (int(is_refused), is_refused), result.output
