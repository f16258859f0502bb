"""`kairos start` under a service manager: it reports when it is ready and when it stops."""

from __future__ import annotations

import os
import pty
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from kairos_core.crypto.token import format_token, new_token
from kairos_testing.ports import free_port

pytestmark = pytest.mark.integration

TOKEN = format_token(new_token(lambda alphabet: alphabet[2]))
ALONE = f"p2p: {{network_token: {TOKEN}, role: none, dns: false, vpn: {{create: false}}, plugins: {{discovery: []}}}}\n"


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(str(tmp_path / "notify"))
        receiver.settimeout(60)
        yield receiver


def start(directory: Path, *more: str, stderr: int = subprocess.PIPE) -> subprocess.Popen[str]:
    (directory / "kairos.yaml").write_text(ALONE)
    options = (f"--config={directory}/kairos.yaml", f"--state={directory}/state", f"--run-dir={directory}/run")
    return subprocess.Popen(
        [sys.executable, "-m", "kairos_app.cli", "start", *options, *more],
        env=os.environ | {"NOTIFY_SOCKET": str(directory / "notify")},
        stdout=subprocess.PIPE,
        stderr=stderr,
        text=True,
    )


def test_the_agent_notifies_systemd_when_its_api_is_ready_and_when_it_stops(
    tmp_path: Path, manager: socket.socket
) -> None:
    with start(tmp_path) as agent:
        try:
            ready = manager.recv(4096).decode()
            assert ready.startswith("READY=1\nSTATUS=the agent is running")
            assert TOKEN not in ready
            with socket.socket(socket.AF_UNIX) as api:
                api.connect(str(tmp_path / "run/api.sock"))
            agent.terminate()
            assert manager.recv(4096) == b"STOPPING=1"
            _, said = agent.communicate(timeout=60)
        finally:
            agent.kill()
    assert agent.returncode == 0, said


def read_to_end(descriptor: int) -> str:
    said = b""
    with open(descriptor, "rb", buffering=0) as file, suppress(OSError):  # a terminal ends with EIO
        while more := file.read(4096):
            said += more
    return said.decode()


@pytest.mark.parametrize("is_terminal", [True, False])
def test_the_dashboard_link_with_the_token_is_printed_only_on_a_terminal(
    tmp_path: Path, manager: socket.socket, is_terminal: bool
) -> None:
    api = f"127.0.0.1:{free_port()}"
    ours, theirs = pty.openpty() if is_terminal else os.pipe()
    with start(tmp_path, f"--api={api}", stderr=theirs) as agent:
        os.close(theirs)
        try:
            ready, token = manager.recv(4096).decode(), (tmp_path / "run/api.token").read_text().strip()
            agent.terminate()
            said = read_to_end(ours)
            printed, _ = agent.communicate(timeout=60)
        finally:
            agent.kill()
    assert "node is running with the peer id" in said
    link = [f"Open http://{api}/#token={token}"] if is_terminal else []
    assert [line for line in said.splitlines() if token in line] == link
    assert token not in ready + printed
