"""The options that commands share."""

from __future__ import annotations

from collections.abc import Iterator

import click
import pytest
from click.testing import CliRunner

from kairos_app.cli import kairos
from kairos_app.cli.options import json_option


@click.command()
@json_option
def show(as_json: bool) -> None:
    click.echo(as_json)


@pytest.mark.parametrize("flags", ["--json", "-o json", "-ojson", "-o=json", "--output json", "--json -o json", ""])
def test_each_spelling_of_the_json_flag_selects_json(flags: str) -> None:
    assert CliRunner().invoke(show, flags).output == f"{bool(flags)}\n"


def test_an_unsupported_output_format_is_a_usage_error() -> None:
    result = CliRunner().invoke(show, "-o yaml")
    assert result.exit_code == 2
    assert "'yaml' is not a supported format. Use: -o json" in result.stderr


@pytest.mark.parametrize(
    ("own_flags", "arguments"), [(["--output"], "--output x -o json"), (["--output", "-o"], "-o x --json")]
)
def test_a_command_keeps_its_own_output_flag_beside_the_json_option(own_flags: list[str], arguments: str) -> None:
    @click.command()
    @click.option(*own_flags)
    @json_option
    def save(output: str, as_json: bool) -> None:
        click.echo(f"{output} {as_json}")

    assert CliRunner().invoke(save, arguments).output == "x True\n"
    assert CliRunner().invoke(save, "--help").output.count("--output") == 1


WITHOUT_JSON = {
    "runs a service": "start, bridge, relay",
    "has a format of its own": """
        build-archive, image push, dashboard, volume password, create-config, init, forward, expose,
        https certificate, credential, logs, engine logs, help, completion, self test
    """,
    "writes its JSON to a file": "demo",
    "is a step of kairos deploy, which reads its result": """
        k3s adoption survey, k3s adoption reach, k3s adoption back-up, k3s adoption take-over, k3s adoption confirm,
        k3s adoption agent-token, k3s adoption check-hand-back, k3s adoption hand-back, k3s adoption remove-objects
    """,
    "makes a change, and prints only progress": """
        install, uninstall, deploy, join, revoke, rotate, restore, restart, upgrade agent, upgrade kubernetes,
        role spare, cluster confirm, cluster grow, cluster move-master, operator adopt, operator recover,
        cluster defragment, https enable, https trust, https untrust, image remove, image prune, image update,
        notify add, notify remove, notify mute, notify unmute, engine start, engine stop, engine use-os-version,
        engine restart, ledger delete, self activate, self deactivate, plugins install, plugins new, plugins remove,
        name add, name remove, rollout abort, rollout pause, rollout resume, rollout undo, vpn approve-routes,
        vpn peer remove, volume backup, volume disable, volume enable, volume export, volume fetch, volume forget,
        volume cancel, volume move, volume restore, backup mirror, fetch
    """,
}
"""The commands that print no data, by reason. Every other command needs `json_option`."""


def all_commands(group: click.Group = kairos, prefix: str = "") -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from all_commands(command, f"{prefix}{name} ")
        else:
            yield prefix + name, command


def commands_with(*flags: str) -> set[str]:
    return {name for name, each in all_commands() if set(flags) <= {flag for p in each.params for flag in p.opts}}


def test_every_command_that_prints_data_has_both_json_flags() -> None:
    exempt = {name.strip() for names in WITHOUT_JSON.values() for name in names.split(",")}
    assert commands_with() - commands_with("--json", "-o") - exempt == set()
    assert commands_with("--json") - commands_with("-o") <= {"demo"}  # its --json names a file


def test_every_command_with_a_watch_flag_also_accepts_dash_w() -> None:
    assert "status" in commands_with("--watch")
    assert commands_with("--watch") == commands_with("--watch", "-w")


def test_a_command_with_a_format_of_its_own_has_no_json_flag() -> None:
    exempt = {name.strip() for name in WITHOUT_JSON["has a format of its own"].split(",")}
    assert exempt <= commands_with()
    assert not exempt & commands_with("--json")
