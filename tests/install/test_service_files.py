"""The agent's and the relay's service files, checked against golden copies, systemd and a shell.

Regenerate with: python tests/install/test_service_files.py
"""

from __future__ import annotations

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from kairos_app.install.definition import (
    AgentService,
    Part,
    RelayService,
    ServiceFile,
    format_unit,
    openrc_parts,
    read_record,
    relay_openrc_parts,
    relay_systemd_parts,
    systemd_parts,
)

GOLDEN = Path(__file__).parent / "golden"
PLAIN = AgentService(("/opt/kairos/bin/kairos",))
TRICKY = AgentService(
    ("/opt/my kairos/bin/kairos",),
    configs=("/etc/kairos/50%.yaml", '/srv/$HOME/it\'s "mine".yaml'),
    state="/srv/state",
    api="127.0.0.1:8080",
)
RELAY = RelayService(("/opt/kairos/bin/kairos",), ("--listen=0.0.0.0:8443", "--tls-key", "/srv/50% of $HOME/key.pem"))
WORDS = (
    "start",
    "--config=/etc/kairos/50%.yaml",
    '--config=/srv/$HOME/it\'s "mine".yaml',
    "--state=/srv/state",
    "--api=127.0.0.1:8080",
)


def _shown(parts: tuple[Part, ...]) -> str:
    texts = []
    for part in parts:
        if isinstance(part, ServiceFile):
            texts.append(f"== {part.path} {part.mode:o}\n{part.content}")
        else:
            texts.append(f"== {part.path} -> {part.target}\n")
    return "\n".join(texts)


def _rendered() -> dict[str, str]:
    return {
        "systemd.txt": _shown(systemd_parts(PLAIN)),
        "systemd-options.txt": _shown(systemd_parts(TRICKY)),
        "openrc.txt": _shown(openrc_parts(PLAIN)),
        "openrc-options.txt": _shown(openrc_parts(TRICKY)),
        "relay-systemd.txt": _shown(relay_systemd_parts(RELAY)),
        "relay-openrc.txt": _shown(relay_openrc_parts(RELAY)),
    }


@pytest.mark.parametrize("name", sorted(_rendered()))
def test_service_files_match_their_golden_copies(name: str) -> None:
    assert _rendered()[name] == (GOLDEN / name).read_text()


@pytest.mark.parametrize("service", [PLAIN, TRICKY], ids=["plain", "options"])
def test_systemd_verifies_the_agent_unit_without_warnings(service: AgentService, tmp_path: Path) -> None:
    unit = tmp_path / "kairos.service"
    unit.write_text(format_unit(replace(service, program=("/bin/true",))))
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(unit)],
        capture_output=True,
        check=False,
        text=True,
        env=os.environ | {"SYSTEMD_LOG_LEVEL": "warning"},
    )
    assert done.returncode == 0, done.stderr
    assert "kairos.service" not in done.stderr


def test_systemd_verifies_the_relay_unit_without_warnings(tmp_path: Path) -> None:
    unit = tmp_path / "kairos-relay.service"
    definition = relay_systemd_parts(replace(RELAY, program=("/bin/true",)))[0]
    assert isinstance(definition, ServiceFile)
    unit.write_text(definition.content)
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(unit)],
        capture_output=True,
        check=False,
        text=True,
        env=os.environ | {"SYSTEMD_LOG_LEVEL": "warning"},
    )
    assert done.returncode == 0, done.stderr
    assert "kairos-relay.service" not in done.stderr


def test_the_init_script_is_valid_shell_and_passes_the_arguments_unchanged(tmp_path: Path) -> None:
    [script] = [
        part for part in openrc_parts(TRICKY) if isinstance(part, ServiceFile) and part.path.startswith("/etc/init.d")
    ]
    file = tmp_path / "kairos"
    file.write_text(script.content)
    subprocess.run(["sh", "-n", str(file)], check=True)
    lines = [line for line in script.content.splitlines() if line.startswith(("command=", "command_args="))]
    # As OpenRC does it: eval, and no quotes around the variables.
    shown = "\n".join([*lines, "eval set -- $command $command_args", 'printf "%s\\n" "$@"'])
    done = subprocess.run(["sh", "-c", shown], capture_output=True, text=True, check=True)
    assert tuple(done.stdout.splitlines()) == ("/opt/my kairos/bin/kairos", *WORDS)


def test_the_service_command_omits_default_options() -> None:
    assert PLAIN.command() == ("/opt/kairos/bin/kairos", "start")
    assert TRICKY.command()[1:] == WORDS


@pytest.mark.parametrize("service", [PLAIN, TRICKY], ids=["plain", "options"])
@pytest.mark.parametrize("parts", [systemd_parts, openrc_parts])
def test_a_service_file_records_its_installation_options(service: AgentService, parts: object) -> None:
    assert callable(parts)
    definition = next(part for part in parts(service) if isinstance(part, ServiceFile) and not part.yours)
    assert read_record(definition.content) == service


@pytest.mark.parametrize("text", ["", "[Unit]", "# Installed as: {", "# Installed as: {}", "# Installed as: [1]"])
def test_no_installation_options_are_read_from_a_foreign_or_damaged_service_file(text: str) -> None:
    assert read_record(text) is None


if __name__ == "__main__":
    for golden, content in _rendered().items():
        (GOLDEN / golden).write_text(content)
