"""Units and init scripts pass on arguments and secrets unchanged, even with special characters.

The golden copies contain whole files: any change in them, except below `.service.d`, restarts Kubernetes on every
machine whose agent is upgraded.
Regenerate with: python tests/service/test_units.py
"""

from __future__ import annotations

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from kairos_core import SecretStr
from kairos_sdk.service.child_process import ChildProcess
from kairos_sdk.service.definition import Home, Service
from kairos_sdk.service.detection import detect_supervisor
from kairos_sdk.service.openrc import OpenRc
from kairos_sdk.service.supervisor import Supervisor
from kairos_sdk.service.systemd import Systemd, format_command

GOLDEN = Path(__file__).parent / "golden"
HOME = Home("/var/lib/kairos/engine_example", "/etc/example")
SERVICE = Service(
    "example",
    ("run", "--label=owner=a b", "--value='x=100%$HOME'"),
    {"TOKEN": SecretStr('a"$tricky`\\one')},
    title="An example",
    documentation="https://example.org",
    block="example",
)


SUPERVISORS = {"systemd": Systemd(), "openrc": OpenRc(HOME), "child": ChildProcess(HOME)}


def _written(supervisor: Supervisor) -> str:
    files = supervisor.files(SERVICE, "/usr/local/bin/example")
    return "\n".join(f"== {file.path} {file.mode:o}\n{file.content}" for file in files)


@pytest.mark.parametrize("kind", SUPERVISORS)
def test_engine_service_files_match_their_golden_copies(kind: str) -> None:
    golden = (GOLDEN / f"{kind}.txt").read_text()
    assert _written(SUPERVISORS[kind]) == golden, "regenerate as the head of this file says, and read the difference"


@pytest.mark.parametrize("notifies", [False, True])
def test_systemd_verifies_the_engine_unit_without_warnings(tmp_path: Path, notifies: bool) -> None:
    for file in Systemd().files(replace(SERVICE, notifies=notifies), "/bin/true"):
        path = tmp_path / Path(file.path).relative_to("/etc/systemd/system")
        path.parent.mkdir(exist_ok=True)
        path.write_text(file.content)
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(tmp_path / "example.service")],
        capture_output=True,
        check=False,
        text=True,
        env=os.environ | {"SYSTEMD_LOG_LEVEL": "warning"},
    )
    assert done.returncode == 0, done.stderr
    assert "example.service" not in done.stderr


def test_only_the_environment_files_of_a_service_contain_secrets() -> None:
    for supervisor in SUPERVISORS.values():
        for file in supervisor.files(SERVICE, "/usr/local/bin/example"):
            assert ("tricky" in file.content) == file.path.endswith(".env")
            assert file.path.endswith(".json") or "Written by Kairos" in file.content
            if "tricky" in file.content:
                assert file.mode == 0o600


def test_a_service_that_notifies_systemd_gets_the_unit_type_notify() -> None:
    told = Service("example", (), {}, notifies=True)
    assert "Type=notify" in Systemd().files(told, "/bin/example")[0].content
    assert "Type=exec" in Systemd().files(SERVICE, "/bin/example")[0].content


def test_the_init_script_is_valid_shell_and_passes_the_arguments_unchanged(tmp_path: Path) -> None:
    script = tmp_path / "example"
    script.write_text(OpenRc(HOME).files(SERVICE, "/usr/local/bin/example")[0].content)
    subprocess.run(["sh", "-n", str(script)], check=True)
    line = next(line for line in script.read_text().splitlines() if line.startswith("command_args="))
    shown = f"{line}\neval set -- $command_args\nprintf '%s\\n' \"$@\""
    done = subprocess.run(["sh", "-c", shown], capture_output=True, text=True, check=True)
    assert tuple(done.stdout.splitlines()) == SERVICE.arguments


@pytest.mark.parametrize("has_data", [True, False])
def test_the_init_script_checks_the_guard_and_backdates_a_file(tmp_path: Path, has_data: bool) -> None:
    file = tmp_path / "a file"
    file.touch()
    service = replace(SERVICE, guard=("/", "/" if has_data else f"{tmp_path}/missing"), backdated=str(file))
    script = OpenRc(HOME).files(service, "/bin/example")[0].content.partition("set -o allexport")[0]
    done = subprocess.run(["sh", "-c", f"{script}\nstart_pre"], capture_output=True, check=False)
    assert (done.returncode == 0, file.stat().st_mtime == 0) == (has_data, has_data)


def test_a_command_line_is_quoted_for_systemd() -> None:
    command = format_command(["/bin/example", "plain=1", "two words", 'quote"d', "50%", "$HOME", "back\\slash", ""])
    words = [word.strip() for word in command.split("\\\n")]
    assert words == [
        "/bin/example",
        "plain=1",
        '"two words"',
        '"quote\\"d"',
        "50%%",
        "$$HOME",
        '"back\\\\slash"',
        '""',
    ]


@pytest.mark.parametrize(
    ("directory", "kind"), [("run/systemd/system", Systemd), ("run/openrc", OpenRc), ("run", ChildProcess)]
)
def test_the_supervisor_matches_the_running_init_system(tmp_path: Path, directory: str, kind: type) -> None:
    (tmp_path / directory).mkdir(parents=True)
    assert type(detect_supervisor(HOME, tmp_path)) is kind


@pytest.mark.parametrize(
    ("program", "supervisor", "answers"),
    [
        (
            "systemctl",
            Systemd(),
            {
                "echo ActiveState=inactive; echo UnitFileState=enabled": True,  # systemctl stop
                "echo ActiveState=failed; echo UnitFileState=disabled": True,  # kairos engine stop
                "echo ActiveState=activating; echo UnitFileState=enabled": False,  # waits to be started again
            },
        ),
        ("rc-service", OpenRc(HOME), {"exit 3": True, "exit 32": False}),
    ],
)
async def test_a_deliberate_stop_is_distinguished_from_a_crash(
    program: str, supervisor: Supervisor, answers: dict[str, bool], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    for script, is_stopped in answers.items():
        (tmp_path / program).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / program).chmod(0o755)
        assert await supervisor.is_stopped("example") is is_stopped, script


if __name__ == "__main__":
    for kind, supervisor in SUPERVISORS.items():
        (GOLDEN / f"{kind}.txt").write_text(_written(supervisor))
