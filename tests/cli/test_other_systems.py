"""On macOS and Windows, each command either loads, or says in one line that it needs Linux."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from kairos_testing.macos import MACOS

# Prints the output of each command: its help, or its answer to an unknown option if the help says that it needs Linux.
WALK = """
import json, signal, sys
import asyncio, click.testing, kairos_core.system.files

# Windows lacks these too. The modules above have code for it.
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource"]))
for name in ("SIGALRM", "SIGHUP", "SIGKILL", "SIGPIPE", "SIGUSR1", "SIGUSR2"):
    delattr(signal, name)

from kairos_app.cli import kairos
from kairos_core.registry.registry import load_plugins

assert not (failed := [each for each in load_plugins().records if each.state == "failed"]), failed

for job in load_plugins().offers("job").values():
    if not job.needs_root:
        job.create()

def walk(command, words):
    flag = "--unknown" if "needs Linux" in (command.help or "") else "--help"
    result = click.testing.CliRunner().invoke(kairos, [*words, flag], catch_exceptions=False)
    yield " ".join(words), (result.exit_code, result.output)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from walk(command.get_command(context, name), [*words, name])

print(json.dumps(dict(walk(kairos, []))))
"""


@pytest.fixture(scope="module")
def answers() -> dict[str, tuple[int, str]]:
    return json.loads(subprocess.check_output([sys.executable, "-c", WALK], env=os.environ | MACOS))


def test_only_the_commands_for_nodes_need_linux_and_they_say_so_in_one_line(answers) -> None:
    for_nodes = ("demo", "engine", "install", "join", "leave", "plan", "relay", "self", "start", "uninstall")
    assert {name: answer for name, answer in answers.items() if answer[0]} == {
        name: [1, f"Error: `kairos {name}` needs Linux. Run it on a node of the cluster.\n"] for name in for_nodes
    }


@pytest.mark.parametrize("name", ["deploy", "bridge", "cluster grow", "volume export", "open", "image push"])
def test_the_commands_of_an_administrator_load(answers, name: str) -> None:
    assert answers[name][1].startswith(f"Usage: kairos {name} ")
