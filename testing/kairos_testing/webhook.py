"""An HTTP server that records its requests, on a machine of a real or a virtual lab."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from kairos_testing.lab import LabError, Machine

PORT = 8099
START_TIMEOUT = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Received:
    """A request. `status` is that of its answer, or 0 if it got none. Header names are in lower case."""

    time: float
    source: str
    method: str
    target: str
    headers: Mapping[str, str] = field(hash=False)
    body: str
    status: int


class Webhook:
    """The server on a machine that stays on. It answers 200 until `answer` says otherwise."""

    def __init__(self, machine: Machine, port: int = PORT) -> None:
        self.machine = machine
        self.url = f"http://{machine.ipv4}:{port}"
        self._directory = f"/var/log/webhook-{port}"

    @classmethod
    async def start(cls, machine: Machine, port: int = PORT) -> Webhook:
        """Start the server, and wait until it listens. Raises LabError."""
        webhook = cls(machine, port)
        await machine.start(sys.executable, "-m", __name__, webhook._directory, str(port), log=f"webhook-{port}")
        deadline = time.monotonic() + START_TIMEOUT
        while not machine.path(f"{webhook._directory}/requests").exists():
            if time.monotonic() > deadline:
                raise LabError(f"the webhook on {machine.name} did not start within {START_TIMEOUT:g} s")
            await asyncio.sleep(0.1)
        return webhook

    def answer(self, status: int = 200, headers: Mapping[str, str] | None = None, body: str = "") -> None:
        """Set the answer to all further requests. With the status 0, they get none."""
        draft = self.machine.path(f"{self._directory}/answer.new")
        draft.write_text(json.dumps([status, dict(headers or {}), body]))
        draft.replace(draft.with_suffix(""))

    def requests(self) -> list[Received]:
        """Return all requests so far."""
        lines = self.machine.path(f"{self._directory}/requests").read_text().split("\n")[:-1]
        return [Received(**json.loads(line)) for line in lines]

    def messages(self) -> list[dict[str, Any]]:
        """Return the JSON bodies of the POST requests that have succeeded."""
        accepted = (each for each in self.requests() if each.method == "POST" and 200 <= each.status < 300)
        return [json.loads(each.body) for each in accepted]


async def _handle(directory: Path, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
        first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
        body = await reader.readexactly(int(headers.get("content-length", 0)))
        answer = directory / "answer"
        status, more_headers, text = json.loads(answer.read_text()) if answer.exists() else (200, {}, "")
        method, target, _ = first.split(" ")
        row = {"time": time.time(), "source": writer.get_extra_info("peername")[0], "method": method, "target": target}
        with (directory / "requests").open("a") as file:
            file.write(json.dumps(row | {"headers": headers, "body": body.decode(), "status": status}) + "\n")
        if not status:
            await reader.read()
            return
        fields = {"Content-Length": len(text.encode()), "Connection": "close", **more_headers}
        head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        writer.write(f"HTTP/1.1 {status} Status\r\n{head}\r\n{text}".encode())
        await writer.drain()


async def _serve(directory: Path, port: int) -> None:
    server = await asyncio.start_server(lambda reader, writer: _handle(directory, reader, writer), "0.0.0.0", port)
    (directory / "requests").touch()
    await server.serve_forever()


if __name__ == "__main__":
    Path(sys.argv[1]).mkdir(parents=True, exist_ok=True)
    asyncio.run(_serve(Path(sys.argv[1]), int(sys.argv[2])))
