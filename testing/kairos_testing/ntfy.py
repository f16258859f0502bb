"""The real ntfy server from conda-forge, on a machine of a real lab. It forwards nothing to any other server."""

from __future__ import annotations

import asyncio
import json
import time
from base64 import b64encode
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from kairos_testing.kubernetes.conda import fetch_package
from kairos_testing.lab import LabError, Machine

NTFY = "2.21.0"
PORT = 8098
START_TIMEOUT = 60.0

_DIRECTORY = "/var/log/ntfy"


def ntfy_program() -> Path:
    """Return the path of ntfy. It is downloaded once. Raises LabError."""
    return fetch_package("ntfy", NTFY) / "bin/ntfy"


class Ntfy:
    """The server on a machine that stays on."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.url = f"http://{machine.ipv4}:{PORT}"

    @classmethod
    async def start(cls, machine: Machine, settings: Mapping[str, Any] | None = None) -> Ntfy:
        """Start the server, and wait until it answers. `settings` are further keys of server.yml. Raises LabError.

        With `auth-default-access`, it has a database of users.
        """
        program = await asyncio.to_thread(ntfy_program)
        configuration = {
            "listen-http": f":{PORT}",
            "cache-file": f"{_DIRECTORY}/cache.db",
            "visitor-request-limit-exempt-hosts": "127.0.0.1",  # a test polls faster than ntfy allows
            **(settings or {}),
        }
        if "auth-default-access" in configuration:
            configuration["auth-file"] = f"{_DIRECTORY}/users.db"
        machine.path(_DIRECTORY).mkdir(parents=True, exist_ok=True)
        machine.path(f"{_DIRECTORY}/server.yml").write_text(json.dumps(configuration))
        process = await machine.start(str(program), "serve", f"--config={_DIRECTORY}/server.yml")
        server = cls(machine)
        deadline = time.monotonic() + START_TIMEOUT
        while True:
            try:
                await machine.call(lambda: _get("/v1/health", ""))
            except OSError:
                if not process.is_running or time.monotonic() > deadline:
                    raise LabError(f"ntfy did not start:\n{process.last_lines()}") from None
                await asyncio.sleep(0.1)
            else:
                return server

    async def add_user(self, name: str, password: str) -> None:
        """Add a user who may read and write all topics. Raises LabError."""
        command = (str(ntfy_program()), "user", f"--config={_DIRECTORY}/server.yml", "add", "--role=admin", name)
        await self.machine.run(*command, env={"NTFY_PASSWORD": password})

    async def messages(self, topic: str, *, with_scheduled: bool = False, login: str = "") -> list[dict[str, Any]]:
        """Return the messages that a subscriber has got, oldest first. `login` is USER:PASSWORD."""
        target = f"/{topic}/json?poll=1&sched={int(with_scheduled)}"
        lines = (await self.machine.call(lambda: _get(target, login))).splitlines()
        return [each for each in map(json.loads, lines) if each["event"] == "message"]


def _get(target: str, login: str) -> bytes:
    headers = {"Authorization": f"Basic {b64encode(login.encode()).decode()}"} if login else {}
    with closing(HTTPConnection("127.0.0.1", PORT, timeout=30)) as connection:
        connection.request("GET", target, headers=headers)
        response = connection.getresponse()
        if response.status != 200:
            raise LabError(f"ntfy has answered {target} with {response.status}: {response.read()!r}")
        return response.read()
