"""A command that lacks permission for root's files suggests the same command with sudo."""

from __future__ import annotations

import os
import pty
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from kairos_app.cli import kairos
from kairos_app.cli.sudo import runnable, shell_program, sudo_command
from kairos_core.errors import ControlError

NOBODY = 65534
DENIED = PermissionError(13, "Permission denied", "/var/lib/kairos/identity")


@contextmanager
def without_root() -> Iterator[None]:
    user = os.geteuid()
    os.seteuid(user or NOBODY)
    try:
        yield
    finally:
        os.seteuid(user)


@pytest.mark.system
@pytest.mark.parametrize("arguments", ["status --api unix://{}/api.sock", "uuid --state {}"])
def test_a_user_without_access_to_the_agents_directory_is_told_to_use_sudo(
    arguments: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("KAIROS_API", raising=False)
    with tempfile.TemporaryDirectory() as private, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{private}/api.sock")
        words = arguments.format(private).split()
        monkeypatch.setattr(sys, "argv", ["/opt/bin/kairos", *words])
        assert "sudo" not in CliRunner().invoke(kairos, words).stderr  # this also imports the command as root
        with without_root():
            result = CliRunner().invoke(kairos, words)
    assert result.exit_code == 1
    advice = result.stderr.splitlines()[-1]
    assert advice.startswith("Use sudo: sudo ")
    assert advice.endswith(f"kairos {' '.join(words)}")


def test_the_sudo_command_hides_secrets_and_keeps_the_api_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    words = ["bridge", "--token", "s3cret", "--token=s3cret", "x" * 200, "--state", "/a b"]
    monkeypatch.setattr(sys, "argv", ["/opt/bin/kairos", *words])
    monkeypatch.setenv("KAIROS_API", "/run/b.sock")
    with without_root():
        command = sudo_command(DENIED) or ""
    assert command.startswith("sudo env KAIROS_API=/run/b.sock ")
    assert command.endswith("kairos bridge --token ... --token=... ... --state '/a b'")


def test_sudo_is_not_suggested_for_other_errors_or_for_the_users_own_files() -> None:
    with without_root(), tempfile.TemporaryDirectory() as own:
        assert sudo_command(PermissionError(13, "Permission denied", f"{own}/operator.key")) is None
        assert sudo_command(ControlError("no agent answers")) is None


@pytest.mark.parametrize("started_by", ["its path", "./run", "uv run", "the PATH"])
def test_suggested_commands_name_the_full_path_if_the_shell_would_not_find_kairos(
    started_by: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "bin/kairos"
    program.parent.mkdir()
    program.touch(0o755)
    monkeypatch.setattr(sys, "argv", [str(program)])
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr("kairos_app.cli.sudo.SUDO_PATH", "/nowhere")
    monkeypatch.setenv("PATH", "/nowhere" if started_by == "its path" else f"{program.parent}:/nowhere")
    monkeypatch.setenv("KAIROS_SHELL_PATH", "/nowhere" if started_by == "./run" else "")
    monkeypatch.delenv("UV", raising=False)
    if started_by == "uv run":
        monkeypatch.setenv("UV", "/bin/uv")
    is_found = started_by == "the PATH"
    assert shell_program() == ("kairos" if is_found else str(program))
    assert shell_program(with_sudo=True) == f"sudo {program}"

    text, note = runnable("It depends on node-2. Run: sudo kairos join").splitlines()
    assert text == "It depends on node-2. Run: sudo kairos join"
    assert note.endswith(f": sudo {program}" if is_found else f": {program}")
    assert (runnable("See: kairos status") == "See: kairos status") is is_found
    assert runnable("the disk is full") == "the disk is full"


@pytest.mark.parametrize("command", ["status", "doctor"])
@pytest.mark.parametrize("is_terminal", [True, False])
def test_only_a_terminal_gets_the_line_with_the_path(command: str, is_terminal: bool, tmp_path: Path) -> None:
    program = Path(sys.executable).with_name("kairos")
    ours, theirs = pty.openpty() if is_terminal else os.pipe()
    with open(ours, "rb", buffering=0) as reader, open(theirs, "wb") as writer:
        argv = [program, command, "--api", f"unix://{tmp_path}/api.sock"]
        subprocess.run(argv, env=os.environ | {"KAIROS_SHELL_PATH": "/nowhere"}, stderr=writer, check=False)
        printed = reader.read(4096).decode()
    assert printed.count(str(program)) == int(is_terminal), printed


def test_another_program_with_our_name_is_never_suggested(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ours = Path(sys.executable).with_name("kairos")
    other = tmp_path / "kairos"
    other.touch(0o755)
    monkeypatch.setattr(sys, "argv", [str(ours)])
    monkeypatch.setattr("kairos_app.cli.sudo.SUDO_PATH", str(tmp_path))
    monkeypatch.setenv("KAIROS_SHELL_PATH", str(tmp_path))
    assert (shell_program(), shell_program(with_sudo=True)) == (str(ours), f"sudo {ours}")
    assert runnable("Run: sudo kairos join").endswith(f"{other} is another program. Run this one as: sudo {ours}")
    other.unlink()
    other.symlink_to(ours)
    assert (shell_program(), shell_program(with_sudo=True)) == ("kairos", "sudo kairos")
