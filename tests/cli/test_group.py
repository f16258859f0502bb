"""The command line: a table of commands, plugins' commands, errors in one line, and a fast start."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from importlib import import_module
from importlib.metadata import EntryPoint, EntryPoints, entry_points
from pathlib import Path
from typing import Any

import click
import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner, Result

from kairos_app.cli import kairos
from kairos_app.cli.about.manual import manuals
from kairos_app.cli.command_table import ALIASES, COMMANDS, HINTS, SECTIONS
from kairos_app.cli.plugins import plugin_commands
from kairos_app.cli.plugins.plugin_commands import (
    find_plugin_command,
    forget_commands,
    may_offer_commands,
    parse_declaration,
)
from kairos_app.install.versions import MAN_PAGE
from kairos_core.errors import ConfigError

EVERYDAY = (
    *("deploy", "status", "ping", "get-kubeconfig", "doctor", "bridge", "dashboard", "forward", "image", "logs"),
    *("open", "node", "apply", "backup", "restore", "upgrade", "volume"),
)

HIDDEN = {"credential", "self", "k3s", "volume fetch-restic"}

COMMAND = """
    import click
    from kairos_core import hookimpl

    @click.command()
    def scan():
        "Scan the sky."
        click.echo("scanned")

    @hookimpl
    def register_commands(register):
        register({name!r}, lambda: scan)
"""


def run(*arguments: str) -> Result:
    return CliRunner().invoke(kairos, arguments)


@pytest.fixture(autouse=True)
def fresh_plugins() -> Any:
    forget_commands()
    yield
    forget_commands()


@pytest.mark.parametrize("name", COMMANDS)
def test_the_command_list_shows_the_same_help_text_as_each_command(name: str) -> None:
    module, _, attribute = COMMANDS[name].target.partition(":")
    command = getattr(import_module(module), attribute)
    assert isinstance(command, click.Command)
    assert command.name == name
    assert command.get_short_help_str(200) == COMMANDS[name].help


def test_the_full_help_lists_every_command() -> None:
    result = run("help", "--all")
    assert result.exit_code == 0
    assert set(COMMANDS) - HIDDEN <= set(re.findall(r"^  (\S+)  ", result.output, re.MULTILINE))


@pytest.mark.parametrize("command", sorted(HIDDEN))
def test_a_hidden_command_is_not_listed_but_has_its_help_and_its_manual(command: str) -> None:
    *group, name = command.split()
    assert f"\n  {name} " not in run("help", "--all", *group).stdout
    assert ShellComplete(kairos, {}, "kairos", "_KAIROS_COMPLETE").get_completions(group, name) == []
    assert run(*group, name, "--help").stdout.startswith(f"Usage: kairos {command} ")
    assert rf'.SS "\&kairos {command} ' in manuals()[MAN_PAGE].replace("\\-", "-")


def help_sections(words: str = "help --all") -> dict[str, list[str]]:
    """Return the commands that the help lists, by heading."""
    blocks = run(*words.split()).output.split("\n\n")
    return {block.partition(":")[0]: re.findall(r"^  (\S+)", block, re.MULTILINE) for block in blocks}


def test_help_lists_only_the_everyday_commands_and_says_how_to_see_all() -> None:
    sections = help_sections("--help")
    assert sections["Everyday commands"] == list(EVERYDAY)
    assert not sections.keys() & SECTIONS.values()
    assert "kairos help --all" in run("--help").output


def test_help_leads_from_a_token_to_kubectl_without_ssh() -> None:
    [steps] = [names for heading, names in help_sections("--help").items() if "without SSH" in heading]
    assert steps == ["init", "generate-token", "install", "get-kubeconfig"]


def test_help_does_not_list_the_commands_of_an_omitted_plugin(monkeypatch: pytest.MonkeyPatch) -> None:
    points = [each for group in ("kairos.commands", "kairos.plugins") for each in entry_points(group=group)]
    kept = EntryPoints(each for each in points if not each.value.startswith(("kairos_deploy", "kairos_volumes")))
    monkeypatch.setattr(plugin_commands, "entry_points", lambda: kept)
    assert help_sections("--help")["Everyday commands"] == [
        each for each in EVERYDAY if each not in ("deploy", "volume")
    ]
    assert "deploy" not in run("help", "--all").output
    assert "  init " not in run("--help").output


@pytest.mark.parametrize(
    ("section", "is_listed"),
    [("everyday", True), ("network, everyday", True), ("network, everyday, linux", True), ("network", False)],
)
def test_a_plugin_can_add_an_everyday_command(install: Any, section: str, is_listed: bool) -> None:
    install("acme-scan", COMMAND.format(name="scan"), command=f"scan - Scan the sky. [{section}]")
    assert ("scan" in help_sections("--help")["Everyday commands"]) is is_listed
    assert "Scan the sky.\n" in run("help", "--all").output


def test_the_full_help_starts_with_deploy_and_lists_each_command_once() -> None:
    sections = {heading: names for heading, names in help_sections().items() if heading in SECTIONS.values()}
    assert next(iter(sections.values()))[0] == "deploy"
    listed = [name for names in sections.values() for name in names]
    assert sorted(listed) == sorted(set(kairos.list_commands(click.Context(kairos))) - HIDDEN)


@pytest.mark.parametrize(("suffix", "heading"), [(" [network]", "Network"), (" [sky]", "Other commands")])
def test_a_plugin_command_selects_its_help_section(install: Any, suffix: str, heading: str) -> None:
    install("acme-scan", COMMAND.format(name="scan"), command=f"scan - Scan the sky.{suffix}")
    assert "scan" in help_sections()[heading]
    assert "Scan the sky.\n" in run("help", "--all").output


def test_help_imports_neither_the_commands_nor_their_dependencies() -> None:
    code = (
        "import sys; from kairos_app.cli import kairos\n"
        "assert not kairos(['--help'], standalone_mode=False)\n"
        "assert not kairos(['help', '--all'], standalone_mode=False)\n"
        "print(*sorted(sys.modules), file=sys.stderr)"
    )
    loaded = set(
        subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stderr.split()
    )
    heavy = {"pydantic", "cryptography", "yaml", "zeroconf", "pyroute2", "starlette", "uvicorn", "asyncio"}
    assert not loaded & heavy
    assert not any(name.startswith(("kairos_core.runtime", "kairos_core.gossip", "kairos_net")) for name in loaded)


def test_the_cli_can_be_run_as_a_python_module() -> None:
    argv = [sys.executable, "-m", "kairos_app.cli", "--version"]
    assert subprocess.run(argv, check=True, capture_output=True, text=True).stdout.startswith("kairos, version ")


def test_an_error_is_one_line_on_stderr_and_exit_code_1(monkeypatch: pytest.MonkeyPatch) -> None:
    @click.command()
    def broken() -> None:
        raise ConfigError("p2p.role is 'king'. Set it to master or worker.")

    monkeypatch.setattr("kairos_app.cli.about.version.version", broken)
    result = run("version")
    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr == "Error: p2p.role is 'king'. Set it to master or worker.\n"
    verbose = run("-v", "version")
    assert verbose.exit_code == 1
    assert verbose.stderr.startswith("Traceback")
    assert verbose.stderr.endswith("Error: p2p.role is 'king'. Set it to master or worker.\n")


def test_an_unknown_command_gets_a_suggestion() -> None:
    result = run("generate-tokem")
    assert result.exit_code == 2
    assert "No such command 'generate-tokem'. Did you mean 'generate-token'?" in result.stderr


def test_the_short_command_aliases_of_upstream_kairos_work_but_are_hidden() -> None:
    assert ALIASES == {"g": "generate-token", "c": "create-config"}
    assert run("c").stdout.startswith("#cloud-config")
    assert "  c " not in run("help", "--all").output


@pytest.mark.parametrize(
    ("alias", "command"), [("node list", "status"), ("vpn peer list", "vpn peers"), ("backup restore", "restore")]
)
def test_a_name_that_users_guess_runs_the_command(alias, command) -> None:
    guessed, real = (run(*words.split(), "--help") for words in (alias, command))
    assert guessed.exit_code == 0
    assert guessed.stdout.splitlines()[1:] == real.stdout.splitlines()[1:]


@pytest.mark.parametrize(
    ("guess", "advice"),
    [
        ("reset", "kairos uninstall --purge"),
        ("reboot", "kairos restart --reboot"),
        ("upgrade k3s", "kairos upgrade kubernetes"),
        ("node rm", "Did you mean 'remove'?"),
        ("update", "Did you mean 'upgrade'?"),
        ("kubeconfig", "Did you mean 'get-kubeconfig'?"),
    ],
)
def test_a_command_of_another_tool_leads_to_the_command_for_that_job(guess, advice) -> None:
    result = run(*guess.split())
    assert (result.exit_code, advice in result.stderr) == (2, True), result.stderr


@pytest.mark.parametrize("guess", ["cordon", "reload", "backup reset"])
def test_a_name_that_only_looks_similar_is_not_suggested(guess) -> None:
    assert "Did you mean" not in run(*guess.split()).stderr


def test_each_hint_names_a_command_that_exists() -> None:
    for hint in set(HINTS.values()):
        words = [word for word in hint.rpartition(": kairos ")[2].split() if word.islower()]
        assert run(*words, "--help").exit_code == 0, hint


def test_node_add_names_the_command_that_adds_a_machine() -> None:
    result = run("node", "add")
    assert result.exit_code == 2
    assert "kairos deploy USER@HOST" in result.stderr


@pytest.mark.parametrize(
    "line", ["restore --to", "apply --node", "vpn peer remove --via", "rotate --without", "rollout resume --skip"]
)
def test_completion_offers_machines_for_options(line, monkeypatch) -> None:
    monkeypatch.setattr("kairos_app.api.client.ApiClient.get", lambda *_: {"machines": [{"name": "node-1"}]})
    completions = ShellComplete(kairos, {}, "kairos", "_KAIROS_COMPLETE").get_completions(line.split(), "n")
    assert [item.value for item in completions] == ["node-1"]


def test_completion_offers_commands_with_their_help() -> None:
    completions = ShellComplete(kairos, {}, "kairos", "_KAIROS_COMPLETE").get_completions([], "ge")
    assert sorted((item.value, item.help) for item in completions) == [
        ("generate-token", COMMANDS["generate-token"].help),
        ("get-kubeconfig", COMMANDS["get-kubeconfig"].help),
    ]


def test_a_plugin_command_appears_in_help_and_completion_and_can_be_run(install: Any) -> None:
    install("acme-scan", COMMAND.format(name="scan"))
    assert run("scan").output == "scanned\n"
    assert re.search(r"Other commands:(\n.*)*\n  scan +Scan the sky\.", run("help", "--all").output)
    completions = ShellComplete(kairos, {}, "kairos", "_KAIROS_COMPLETE").get_completions([], "sc")
    assert [item.value for item in completions] == ["schema", "scan"]


def test_a_plugin_cannot_replace_a_built_in_command(install: Any) -> None:
    install("acme-scan", COMMAND.format(name="version"))
    assert "scanned" not in run("version").output
    assert help_sections()["Other commands"].count("version") == 1
    (row,) = [line for line in run("plugins", "list").output.splitlines() if "acme-scan" in line]
    assert "a built-in command has this name" in row


def test_a_broken_plugin_command_does_not_break_help(install: Any) -> None:
    install("acme-bad", "import no_such_library")
    install("acme-worse", COMMAND.format(name="scan").replace("lambda: scan", "lambda: 1 / 0"))
    result = run("help", "--all")
    assert result.exit_code == 0
    assert "version" in result.stdout
    assert "Warning: the command 'scan' cannot be created: ZeroDivisionError" in result.stderr
    assert run("scan").exit_code == 1


def test_help_does_not_import_a_plugin_that_declares_its_commands(install: Any) -> None:
    install("acme-scan", COMMAND.format(name="scan"), command="scan - Scan the sky.")
    install("acme-lazy", 'raise SystemExit("imported")', command="look - Look up.")
    install("acme-rude", COMMAND.format(name="version"), command="version - Not ours.")
    result = run("help", "--all")
    assert re.search(r"  look +Look up\.(\n.*)*\n  scan +Scan the sky\.", result.output)
    assert "Not ours" not in result.output
    assert "acme_scan" not in sys.modules
    assert run("scan").output == "scanned\n"


@pytest.mark.parametrize("point", entry_points(group="kairos.commands"), ids=lambda point: point.name.split()[0])
def test_each_declared_command_exists_and_has_the_declared_help(point: EntryPoint) -> None:
    name, text, _ = parse_declaration(point)
    assert find_plugin_command(name).create().get_short_help_str(200) == text


def test_each_of_our_plugins_declares_its_commands_or_that_it_has_none() -> None:
    declared = {point.value for point in entry_points(group="kairos.commands")}
    for point in entry_points(group="kairos.plugins"):
        has_commands = hasattr(point.load(), "register_commands")
        assert (point.value in declared) is has_commands, point
        assert may_offer_commands(point) is has_commands, point


@pytest.mark.parametrize("names", [(), ("status",), ("role", "set"), ("cluster", "grow")])
def test_the_help_command_prints_the_same_text_as_the_help_flag(names: tuple[str, ...]) -> None:
    assert run("help", *names).stdout == run(*names, "--help").stdout != ""


@pytest.mark.parametrize(
    ("words", "expected"),
    [("help statsu", "status"), ("cluster gorw", "grow"), ("help cluster gorw", "grow"), ("vpn peer ad", "add")],
)
def test_a_misspelt_subcommand_or_help_topic_gets_a_suggestion(words: str, expected: str) -> None:
    result = run(*words.split())
    assert result.exit_code == 2
    assert f"Did you mean {expected!r}?" in result.stderr


@pytest.mark.parametrize(("words", "expected"), [("sta", "status start"), ("help role s", "set spare")])
def test_the_completion_script_completes_commands_in_bash(words: str, expected: str) -> None:
    script = f"""source <(kairos completion bash); COMP_WORDS=(kairos {words}); COMP_CWORD={len(words.split())}
        $(complete -p kairos | grep -o '_kairos[a-z_]*') kairos; echo "${{COMPREPLY[*]}}" """
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    output = subprocess.check_output(["bash", "-c", script], env={**os.environ, "PATH": path}, text=True)
    assert output.strip() == expected


def test_the_completion_script_for_fish_does_not_cut_a_description_at_a_comma() -> None:
    assert 'string split --max 1 "," ' in run("completion", "fish").stdout


@pytest.mark.parametrize(("name", "advice"), [("sure", "add --yes"), ("plain", "Run the command in a terminal")])
def test_a_question_without_a_terminal_says_how_to_continue(
    monkeypatch: pytest.MonkeyPatch, name: str, advice: str
) -> None:
    def ask(**_: bool) -> None:
        click.confirm("Continue?", err=True)

    sure = click.Command("sure", callback=ask, params=[click.Option(["--yes"], is_flag=True)])
    group = click.Group("asks", [sure, click.Command("plain", callback=ask)])
    monkeypatch.setattr(kairos, "get_command", lambda *_: group)
    result = CliRunner().invoke(kairos, ["asks", name], input="")
    assert result.exit_code == 1
    assert advice in result.output
    assert CliRunner().invoke(kairos, ["asks", name], input="y\n").exit_code == 0


@pytest.mark.parametrize("words", [["--help"], ["completion", "bash"]])
def test_output_to_a_full_disk_gets_an_error_of_one_line(words):
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    with open("/dev/full", "w") as full:
        command = [sys.executable, "-m", "kairos_app.cli", *words]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, env=environment, text=True, check=False)
    error = "Error: cannot write: No space left on device. Free some space, and run the command again\n"
    assert (done.returncode, done.stderr) == (1, error)


def test_the_command_of_a_broken_plugin_gives_the_reason(install: Any) -> None:
    install("acme-lazy", "import no_such_library", command="look - Look up.")
    result = CliRunner().invoke(kairos, ["look"])
    assert result.exit_code == 2
    assert "its plugin acme-lazy cannot be loaded: ModuleNotFoundError" in result.stderr
