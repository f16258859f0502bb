"""Keeps one scheduled message as ntfy does, and takes half a second to answer. The real one has no virtual time."""

import asyncio
import json
import re
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

PORT = 8098
LOG = "/var/log/slow-ntfy-requests"


class SlowNtfy:
    def __init__(self, machine):
        self.machine = machine
        self.url = f"http://{machine.ipv4}:{PORT}"

    @classmethod
    async def start(cls, machine):
        await machine.start(sys.executable, "-m", __name__, log="slow-ntfy")
        return cls(machine)

    def requests(self):
        """Return the time, the source, and the title or else the method of each request, in lower case."""
        return [json.loads(line) for line in self.machine.path(LOG).read_text().splitlines()]


async def serve(log):
    scheduled = {"time": 0}

    async def answer(reader, writer):
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
            method = head.split()[0]
            fields = dict(re.findall(r"\n([\w-]+): ([^\r]*)", head))
            await reader.readexactly(int(fields.get("content-length", 0)))
            source = writer.get_extra_info("peername")[0]
            print(json.dumps([time.time(), source, fields.get("x-title", method)]), file=log, flush=True)
            row = {"id": "a", "event": "message", "sequence_id": fields.get("x-sequence-id")}
            if "x-delay" in fields:
                scheduled.update(row, time=time.time() + int(fields["x-delay"].rstrip("s")))
            elif method == "delete":
                scheduled.update(time=0)
            elif method == "get" and scheduled["time"] > time.time():
                row = scheduled
            body = json.dumps(row)
            await asyncio.sleep(0.5)
            writer.write(f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
            await writer.drain()

    await (await asyncio.start_server(answer, "0.0.0.0", PORT)).serve_forever()


if __name__ == "__main__":
    with Path(LOG).open("a") as file:
        asyncio.run(serve(file))
