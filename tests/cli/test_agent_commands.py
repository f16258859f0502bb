"""The output and errors of the commands that talk to an agent, against a real API server."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest
from click.testing import CliRunner, Result

from kairos_app.cli import kairos
from kairos_app.cli import kubeconfig as kubeconfig_command
from kairos_app.cli.agent.uninstall import uninstall
from kairos_app.cli.diagnosis import doctor as doctor_command
from kairos_app.cli.diagnosis import ledger as ledger_command
from kairos_app.cli.diagnosis import status
from kairos_app.cli.machines import cluster as cluster_command
from kairos_app.cli.machines import role as role_command
from kairos_app.cli.machines.leave import join, leave
from kairos_app.cli.output import format_columns, printable
from kairos_app.cli.plugins import plugin_commands
from kairos_core.agent.state_directory import StateDirectory
from kairos_core.crypto.identity import Identity
from kairos_core.errors import ControlError
from kairos_core.interfaces.loss import Loss, LossHandler
from kairos_core.model import Finding, Role, Severity
from kairos_testing.control import fake_machine
from kairos_testing.served import ServedNode, served_node

TWO = str(fake_machine(2).peer)
KUBECONFIG = """\
apiVersion: v1
clusters:
- cluster:
    certificate-authority-data: Q0E=
    server: https://10.1.0.7:6443
  name: kairos
contexts:
- context:
    cluster: kairos
    user: kairos
  name: kairos
current-context: kairos
kind: Config
preferences: {}
users:
- name: kairos
  user:
    client-certificate-data: Q0VSVA==
    client-key-data: S0VZ
"""


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[ServedNode]:
    with served_node(tmp_path) as node:
        yield node


def _run(agent: ServedNode, command: click.Command, *arguments: str) -> Result:
    result = CliRunner().invoke(command, [*arguments, "--api", agent.unix])
    assert result.exception is None, result.output + repr(result.exception)
    return result


def _fail(agent: ServedNode, command: click.Command, *arguments: str) -> str:
    """Return the error message of a failing command. The CLI prints it after "Error: " and exits with 1."""
    result = CliRunner().invoke(command, [*arguments, "--api", agent.unix])
    assert isinstance(result.exception, ControlError), result.output
    assert result.exit_code == 1
    assert result.stdout == ""
    return str(result.exception)


def test_get_kubeconfig_prints_the_kubeconfig_unchanged(agent: ServedNode) -> None:
    agent.control.config = KUBECONFIG
    assert _run(agent, kubeconfig_command.get_kubeconfig).stdout == KUBECONFIG
    assert _run(agent, kubeconfig_command.get_kubeconfig, "--network-id", "kairos").stdout == KUBECONFIG


def test_get_kubeconfig_fails_with_the_reason_if_no_kubeconfig_exists(agent: ServedNode) -> None:
    assert "no master is ready yet" in _fail(agent, kubeconfig_command.get_kubeconfig)


def test_a_failed_command_prints_one_error_line_and_exits_with_1(agent: ServedNode) -> None:
    for command in (["get-kubeconfig"], ["ledger", "get", "none"], ["role", "set", "x", "worker"]):
        result = CliRunner().invoke(kairos, [*command, "--api", agent.unix])
        assert (result.exit_code, result.stdout) == (1, "")
        assert result.stderr.startswith("Error: ")
        assert result.stderr.count("\n") == 1


def test_the_kubeconfig_of_another_network_is_not_printed(agent: ServedNode) -> None:
    agent.control.config = KUBECONFIG
    assert "in network 'kairos', not 'other'" in _fail(
        agent, kubeconfig_command.get_kubeconfig, "--network-id", "other"
    )


def test_role_commands_fail_for_a_different_network_id(agent: ServedNode) -> None:
    roles = role_command.role.commands  # type: ignore[attr-defined]
    assert _run(agent, roles["list"], "--network-id", "kairos").stdout == _run(agent, roles["list"]).stdout
    assert "in network 'kairos', not 'Plant 7'" in _fail(agent, roles["list"], "--network-id", "Plant 7")
    assert "not 'other'" in _fail(agent, roles["set"], TWO, "worker", "--network-id", "other")


def test_role_list_omits_machines_that_run_kairos_bridge(agent: ServedNode) -> None:
    rows = json.loads(_run(agent, role_command.role, "list", "--json").stdout)
    assert [(row["name"], row["role"]) for row in rows] == [
        ("node-1", "master"),
        ("node-2", "worker"),
        ("node-3", None),
    ]
    table = _run(agent, role_command.role, "list").stdout.splitlines()
    assert table[2].split() == ["node-2", "worker", "10.1.0.2", "yes"]


def test_role_set_accepts_a_machine_name(agent: ServedNode) -> None:
    assert _run(agent, role_command.role, "set", "node-2", "master").stdout == "node-2: role set to master\n"
    assert list(agent.control.roles.values()) == [Role.MASTER]
    _run(agent, role_command.role, "set", TWO[-8:], "auto")
    assert list(agent.control.roles.values()) == [None]


@pytest.mark.parametrize(
    ("others", "is_refused"),
    [
        ([("master", "ready")], True),
        ([("master", "offline")], True),
        ([("master", "removed")], False),
        ([("master", "offline"), ("master/clusterinit", "ready"), ("master/ha", "ready")], False),
        ([("master", "ready"), ("master/ha", "removed")], True),
    ],
)
def test_the_last_role_of_a_former_master_does_not_prevent_a_promotion(others, is_refused) -> None:
    machines = [{"peer": f"peer-{n}", "role": role, "state": state} for n, (role, state) in enumerate(others)]
    machines.append({"peer": "new", "role": "worker", "state": "ready"})
    assert role_command.has_other_single_master(machines, "new") is is_refused


def test_role_set_fails_for_an_unknown_or_ambiguous_node(agent: ServedNode) -> None:
    assert "no machine is named 'x'" in _fail(agent, role_command.role, "set", "x", "worker")
    agent.control.change(machines=(fake_machine(1, name="twin"), fake_machine(2, name="twin")))
    assert "names 2 nodes" in _fail(agent, role_command.role, "set", "twin", "worker")


def test_a_role_that_does_not_exist_is_a_usage_error(agent: ServedNode) -> None:
    result = CliRunner().invoke(role_command.role, ["set", "node-2", "king"])
    assert result.exit_code == 2
    assert "master/clusterinit" in result.stderr


def test_the_uuid_command_prints_the_peer_id_of_the_agent(agent: ServedNode) -> None:
    assert _run(agent, status.uuid).stdout.strip() == str(agent.control.node.me.peer)
    assert json.loads(_run(agent, status.uuid, "--json").stdout) == {"peer": str(agent.control.node.me.peer)}


def test_the_uuid_command_reads_the_state_directory_if_no_agent_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "identity").write_bytes(bytes(range(32)))
    expected = str(Identity(bytes(range(32))).peer_id)
    assert CliRunner().invoke(status.uuid, ["--state", str(tmp_path)]).stdout.strip() == expected
    monkeypatch.setattr(status, "STATE_DIRECTORY", tmp_path)
    monkeypatch.setenv("KAIROS_API", f"unix://{tmp_path}/none.sock")
    assert CliRunner().invoke(status.uuid, []).stdout.strip() == expected


def test_uuid_fails_without_an_agent_or_a_valid_identity_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status, "STATE_DIRECTORY", tmp_path)
    monkeypatch.setenv("KAIROS_API", f"unix://{tmp_path}/none.sock")
    assert "no agent answers" in str(CliRunner().invoke(status.uuid, []).exception)
    missing = CliRunner().invoke(status.uuid, ["--state", str(tmp_path)]).exception
    assert "cannot read the identity" in str(missing)
    (tmp_path / "identity").write_bytes(b"short")
    broken = CliRunner().invoke(status.uuid, []).exception
    assert "has 5 bytes, expected 32" in str(broken)
    assert "short" not in str(broken)


def test_a_ledger_entry_is_set_read_and_deleted(agent: ServedNode) -> None:
    for text, value in (
        ('{"a": 1}', {"a": 1}),
        ("plain words", "plain words"),
        ("NaN", "NaN"),
        ("-1.5", -1.5),
        ("7", 7),
        ('"7"', "7"),
    ):
        _run(agent, ledger_command.ledger, "set", "b", "k", text)
        assert agent.control.buckets["b"] == {"k": value}
        assert json.loads(_run(agent, ledger_command.ledger, "get", "b", "k", "--json").stdout) == value
    assert _run(agent, ledger_command.ledger, "get", "b", "k").stdout == "7\n"
    _run(agent, ledger_command.ledger, "delete", "b", "k")
    assert "has no entry 'k'" in _fail(agent, ledger_command.ledger, "get", "b", "k")


def test_the_ledger_command_shows_all_buckets_or_one_bucket(agent: ServedNode) -> None:
    agent.control.buckets["z"] = {"k": [1]}
    assert _run(agent, ledger_command.ledger, "get").stdout.splitlines()[2].split() == ["z", "k", "[1]"]
    assert _run(agent, ledger_command.ledger, "get", "role").stdout.splitlines()[1].split() == [
        "role",
        "node-2",
        "worker",
    ]
    assert json.loads(_run(agent, ledger_command.ledger, "get", "--json").stdout) == agent.control.buckets
    assert "no bucket 'none'" in _fail(agent, ledger_command.ledger, "get", "none")


def test_ledger_set_fails_when_the_agent_rejects_the_write(agent: ServedNode) -> None:
    agent.control.refusal = ControlError("only its author writes here.")
    assert _fail(agent, ledger_command.ledger, "set", "b", "k", "1") == "only its author writes here."
    assert "null cannot be stored" in _fail(agent, ledger_command.ledger, "set", "b", "k", "null")


def test_ledger_watch_prints_each_change_until_ctrl_c(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    from kairos_app.api.client import ApiClient

    def changes(_self: Any, bucket: str | None = None) -> Any:
        yield {"bucket": "b", "key": "k", "value": {"a": "\x1b"}}
        yield {"bucket": "b", "key": "k", "value": None}
        raise KeyboardInterrupt

    monkeypatch.setattr(ApiClient, "changes", changes)
    assert _run(agent, ledger_command.ledger, "watch").stdout == 'b/k = {"a": "\\u001b"}\nb/k deleted\n'
    lines = _run(agent, ledger_command.ledger, "watch", "--json").stdout.splitlines()
    assert [json.loads(line)["value"] for line in lines] == [{"a": "\x1b"}, None]


def test_columns_are_as_wide_as_their_widest_cell() -> None:
    assert (
        format_columns(("A", "LONG"), [("wide cell", ""), (1, None)]) == "A          LONG\nwide cell  -\n1          -"
    )


def test_the_printable_function_escapes_control_characters_but_keeps_letters() -> None:
    assert printable("é\t\x9b中") == "é\\t\\x9b中"


def test_doctor_prints_the_fix_and_exits_with_1_on_a_problem(agent: ServedNode) -> None:
    well = _run(agent, doctor_command.doctor)
    first, *key_note = well.stdout.splitlines()
    assert first == "ok     clock: the clock is right"
    assert key_note[0].startswith("note   operator key:")
    assert "revoke" in key_note[0]
    assert well.stderr == "Found no problems, and 1 note.\n"
    agent.control.findings = (Finding("one cluster", Severity.WRONG, "two", "kairos cluster adopt k-2"),)
    ill = CliRunner().invoke(doctor_command.doctor, ["--api", agent.unix])
    assert (ill.exit_code, ill.stderr) == (1, "Found 1 problem, and 1 note.\n")
    assert ill.stdout.splitlines() == ["WRONG  one cluster: two", "       -> kairos cluster adopt k-2", *key_note]
    as_json = CliRunner().invoke(doctor_command.doctor, ["--json", "--api", agent.unix])
    assert (as_json.exit_code, json.loads(as_json.stdout)[0]["verdict"]) == (1, "wrong")


def test_doctor_prints_a_problem_once_even_if_the_summary_repeats_it(agent: ServedNode) -> None:
    agent.control.findings = tuple(Finding(check, Severity.WRONG, "full", "delete") for check in ("network", "ledger"))
    said = CliRunner().invoke(doctor_command.doctor, ["--api", agent.unix])
    assert said.stdout.partition("note   operator key")[0].splitlines() == ["WRONG  ledger: full", "       -> delete"]
    found = json.loads(CliRunner().invoke(doctor_command.doctor, ["--json", "--api", agent.unix]).stdout)
    assert [each["check"] for each in found] == ["network", "ledger", "operator key"]


def test_the_command_for_a_new_cluster_generation_asks_for_confirmation(agent: ServedNode) -> None:
    arguments = ["new-generation", "--api", agent.unix]
    no = CliRunner().invoke(cluster_command.cluster, arguments, input="n\n")
    assert isinstance(no.exception, ControlError)
    assert "untouched" in no.stderr
    assert "c1" in no.stderr
    assert agent.control.node.generation == 1
    yes = CliRunner().invoke(cluster_command.cluster, arguments, input="y\n")
    assert yes.stdout.startswith("A new cluster (generation 2) is requested.")
    agent.control.refusal = ControlError("the cluster lives")
    assert "lives" in _fail(agent, cluster_command.cluster, "new-generation", "--yes")
    assert json.loads(_run(agent, cluster_command.cluster, "new-generation", "--yes", "--force", "--json").stdout) == {
        "generation": 3
    }
    assert "c1 (generation 3)" in _run(agent, status.status, "--verbose").stdout


def test_cluster_adopt_sends_the_cluster_id_to_the_agent(agent: ServedNode) -> None:
    assert "joining the cluster k-2" in _run(agent, cluster_command.cluster, "adopt", "k-2").stdout
    assert agent.control.adopted == ["k-2"]


def _exit_after_leaving(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    right = agent.control.leave

    async def end(*, at_once: bool) -> None:
        await right(at_once=at_once)
        asyncio.get_running_loop().call_later(0.3, agent.stop.set)

    monkeypatch.setattr(agent.control, "leave", end)


def test_the_leave_command_waits_until_the_agent_has_exited(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    _exit_after_leaving(agent, monkeypatch)
    result = _run(agent, leave)
    assert "This machine has left the network." in result.stdout
    assert agent.control.left == [False]


def test_leave_force_asks_the_agent_to_leave_immediately(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    _exit_after_leaving(agent, monkeypatch)
    assert json.loads(_run(agent, leave, "--force", "--json").stdout)["peer"].startswith("12D3KooW")
    assert agent.control.left == [True]


@pytest.fixture
def losses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two plugins, of which the first one fails."""

    class Broken(LossHandler):
        def plan(self, loss: Loss) -> None:
            raise ControlError("it is broken")

    class Naming(LossHandler):
        def plan(self, loss: Loss) -> None:
            click.echo(f"lost with {loss.peer[:8]}: {loss.will_save=}")

    offers = {"images": SimpleNamespace(create=Broken), "volumes": SimpleNamespace(create=Naming)}
    monkeypatch.setattr(plugin_commands, "loss_handler_offers", lambda: offers)


@pytest.mark.usefixtures("losses")
def test_leave_force_says_what_is_lost_and_no_plugin_stops_it(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    _exit_after_leaving(agent, monkeypatch)
    result = _run(agent, leave, "--force", "--json")
    assert "the plugin images cannot say what is lost: it is broken" in result.stderr
    assert "lost with 12D3KooW: loss.will_save=False" in result.stderr
    assert agent.control.left == [True]


@pytest.mark.usefixtures("losses")
def test_a_purge_says_what_is_lost_before_it_asks(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kairos_app.cli.agent.uninstall.DEFAULT_ENDPOINTS", (agent.unix,))
    monkeypatch.setattr("kairos_app.cli.agent.uninstall._purge", lambda *_: pytest.fail("the answer was no"))
    result = CliRunner().invoke(uninstall, ["--purge"], input="n\n")
    assert "lost with 12D3KooW" in result.stderr.partition("Remove it?")[0]
    assert "nothing was changed" in str(result.exception)


@pytest.mark.parametrize("options", [(), ("--force",)])
def test_leave_asks_on_a_terminal_unless_yes_is_given(agent: ServedNode, monkeypatch, options) -> None:
    terminal = SimpleNamespace(isatty=lambda: True)
    monkeypatch.setattr("kairos_app.cli.machines.removal_checks.sys", SimpleNamespace(stdin=terminal, stderr=terminal))
    words = [*options, "--no-wait", "--api", agent.unix]
    assert "nothing was changed" in str(CliRunner().invoke(leave, words, input="n\n").exception)
    assert agent.control.left == []
    assert CliRunner().invoke(leave, [*words, "--yes"]).exit_code == 0
    assert agent.control.left == [bool(options)]


def test_leave_fails_with_the_reason_when_the_agent_refuses(agent: ServedNode) -> None:
    agent.control.refusal = ControlError("this is the only master")
    assert "only master" in _fail(agent, leave)


def test_leave_prints_its_progress_and_reports_a_timeout(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    async def begin(*, at_once: bool) -> None:
        me = replace(agent.control.node.me, message="leaving: the drain is blocked")
        agent.control.change(phase="leaving", me=me)

    monkeypatch.setattr(agent.control, "leave", begin)
    clock = SimpleNamespace(monotonic=count(step=0.2).__next__, sleep=lambda _: None)
    monkeypatch.setattr("kairos_app.cli.progress.time", clock)
    result = CliRunner().invoke(leave, ["--timeout", "3", "--api", agent.unix])
    assert isinstance(result.exception, ControlError)
    assert "not removed yet: leaving: the drain is blocked" in str(result.exception)
    assert result.stderr.count("the drain is blocked") == 1


def test_the_join_command_succeeds_only_on_a_machine_that_has_left_its_network(tmp_path: Path) -> None:
    state = StateDirectory(tmp_path)
    state.forget()
    state.release()
    assert "can rejoin" in CliRunner().invoke(join, ["--state", str(tmp_path)]).stdout
    again = CliRunner().invoke(join, ["--state", str(tmp_path)])
    assert "has not left" in str(again.exception)


def test_leave_with_no_wait_returns_while_the_agent_still_runs(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests = []

    async def begin(*, at_once: bool) -> None:
        requests.append(at_once)

    monkeypatch.setattr(agent.control, "leave", begin)
    assert "is leaving the network" in CliRunner().invoke(leave, ["--no-wait", "--api", agent.unix]).stdout
    assert requests == [False]
