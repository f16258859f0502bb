"""The `kairos relay` process: startup, metrics and shutdown."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest

from kairos_testing.ports import free_port

pytestmark = pytest.mark.system

KAIROS = (sys.executable, "-m", "kairos_app.cli")


@contextmanager
def relay(*options: str) -> Iterator[subprocess.Popen[str]]:
    """Start a relay process, wait for its first log line, and keep it running for the duration of the context."""
    process = subprocess.Popen([*KAIROS, "relay", *options], stderr=subprocess.PIPE, text=True)
    assert process.stderr is not None
    with process:
        try:
            assert "relay on 127.0.0.1:" in process.stderr.readline()
            yield process
        finally:
            process.terminate()


def test_the_relay_process_serves_metrics_without_root_privileges() -> None:
    port, metrics = free_port(), free_port()
    with relay("--listen", f"127.0.0.1:{port}", "--metrics", f"127.0.0.1:{metrics}") as process:
        status = Path(f"/proc/{process.pid}/status").read_text()
        uids = next(line.split()[1:] for line in status.splitlines() if line.startswith("Uid:"))
        assert "0" not in uids
        assert ("CapEff:\t" + "0" * 16) in status
        with socket.create_connection(("127.0.0.1", port)) as member:
            assert member.recv(8) == b"kairoom1"
            with urlopen(f"http://127.0.0.1:{metrics}/metrics") as answer:
                scraped = answer.read().decode()
        assert "kairos_relay_connections 1.0" in scraped
        assert 'kairos_relay_drops_total{reason="relay_stranger"} 0.0' in scraped
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0


def test_a_port_in_use_gives_a_one_line_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        done = subprocess.run(
            [*KAIROS, "relay", "--metrics", "off", "--listen", f"127.0.0.1:{port}"],
            capture_output=True,
            text=True,
            check=False,
        )
    assert done.returncode == 1
    assert done.stderr.startswith(f"Error: cannot listen on 127.0.0.1:{port}: Address already in use. Find the process")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to drop a capability")
def test_the_error_for_a_privileged_port_names_the_missing_capability() -> None:
    done = subprocess.run(
        ["setpriv", "--bounding-set=-net_bind_service", *KAIROS, "relay", "--listen", "127.0.0.1:443"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr.partition(" Run it")[0]) == (
        1,
        "Error: cannot listen on 127.0.0.1:443: Permission denied. Ports below 1024 need root or CAP_NET_BIND_SERVICE.",
    )
