"""Runs the fake k3s as a process, with its own root directory and ports."""

from __future__ import annotations

import http.client
import json
import os
import ssl
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from kairos_testing.ports import free_port

JOINED = "Annotations and labels have been set successfully"
"""An agent reports readiness only to systemd, so tests wait for this log line."""


@dataclass
class Node:
    """One machine: a root directory, ports, and the process that runs there."""

    name: str
    root: Path
    port: int = field(default_factory=free_port)
    health: int = field(default_factory=free_port)
    process: subprocess.Popen[bytes] | None = None
    address: str = "127.0.0.1"

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    @property
    def token(self) -> str:
        return (self.root / "var/lib/rancher/k3s/server/node-token").read_text().strip()

    def start(self, command: str, *argv: str, **environment: str) -> None:
        """Start k3s in the background, logging to a file."""
        own = [f"--node-name={self.name}", f"--node-ip={self.address}", f"--kubelet-arg=healthz-port={self.health}"]
        own += [f"--https-listen-port={self.port}"] if command == "server" else []
        with (self.root / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [self.root / "bin/k3s", command, *own, *argv],
                stderr=log,
                stdout=log,
                env=os.environ | environment,
            )

    def run(self, *argv: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run a k3s command to completion."""
        return subprocess.run(
            [self.root / "bin/k3s", *argv],
            capture_output=True, text=True, timeout=20, check=False, env=os.environ | environment,
        )  # fmt: skip

    def wait(self, words: str, times: int = 1) -> None:
        """Wait until the log contains a text."""
        self.until(lambda: (self.root / "log").read_text().count(words) >= times, words)

    def until(self, is_so: Callable[[], bool], what: str = "") -> None:
        end = time.monotonic() + 15
        while not is_so():
            assert time.monotonic() < end, f"{what!r} did not come: {(self.root / 'log').read_text()}"
            time.sleep(0.02)

    def nodes(self) -> dict[str, bool]:
        """Return the nodes as this server sees them: name, and whether ready."""
        done = self.run("kubectl", "get", "nodes", "-o", "json")
        items = json.loads(done.stdout)["items"] if done.returncode == 0 else []
        return {i["metadata"]["name"]: i["status"]["conditions"][0]["status"] == "True" for i in items}

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None


def https_get(node: Node, path: str, login: str = "") -> tuple[int, str]:
    context: Any = ssl._create_unverified_context()
    connection = http.client.HTTPSConnection("127.0.0.1", node.port, timeout=5, context=context)
    connection.request("GET", path, headers={"Authorization": login} if login else {})
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    return response.status, text


def started_again(node: Node, *argv: str, **environment: str) -> None:
    """Start a server again, and wait until it serves."""
    times = (node.root / "log").read_text().count("k3s is up and running")
    node.kill()
    node.start("server", *argv, **environment)
    node.wait("k3s is up and running", times + 1)
