"""A small S3 server with one bucket, on a machine of a real or a virtual lab. It records every change.

It checks signatures and their time as AWS does, and refuses unsigned headers as Ceph 19.2.6 does. It knows no ranges,
no pages and no uploads in parts, so use it for small files. `seaweedfs` runs a real server.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import json
import re
import sys
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import asdict, dataclass
from datetime import datetime
from email.utils import formatdate
from functools import partial
from pathlib import Path
from urllib.parse import parse_qsl, unquote
from xml.sax.saxutils import escape

from kairos_testing.lab import LabError, Machine

BUCKET = "bucket"
PORT = 9000
START_TIMEOUT = 60.0

DELAY = 0.05
"""Seconds that each request takes, as on the internet. A fault can then strike between two requests."""

MAX_SKEW = 900.0
"""Seconds by which the time of a signature may differ from the server's."""

_DIRECTORY = "/var/log/s3"
_UNSIGNED = "UNSIGNED-PAYLOAD"
_AUTHORIZATION = re.compile(r"AWS4-HMAC-SHA256 Credential=([^/]+)/(\S+), ?SignedHeaders=(\S+), ?Signature=(\w+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """The write or the deletion of an object, from the IP address `source`. `sha256` is "" for a deletion."""

    time: float
    source: str
    name: str
    sha256: str


class SmallS3:
    """The server on a machine that stays on."""

    def __init__(self, machine: Machine) -> None:
        self.endpoint = f"http://{machine.ipv4}:{PORT}"
        self._directory = machine.path(_DIRECTORY)

    @classmethod
    async def start(cls, machine: Machine) -> SmallS3:
        """Start the server, and wait until it listens. Raises LabError."""
        await machine.start(sys.executable, "-m", __name__, log="s3")
        deadline = time.monotonic() + START_TIMEOUT
        while not machine.path(f"{_DIRECTORY}/changes").exists():
            if time.monotonic() > deadline:
                raise LabError(f"the S3 server on {machine.name} did not start within {START_TIMEOUT:g} s")
            await asyncio.sleep(0.1)
        return cls(machine)

    def add_key(self, access_key: str, secret_key: str) -> None:
        """Give an access key all rights."""
        (self._directory / "keys" / access_key).write_text(secret_key)

    def remove_key(self, access_key: str) -> None:
        """Revoke an access key."""
        (self._directory / "keys" / access_key).unlink()

    def refuse(self, **codes: str) -> None:
        """Refuse only the requests with these methods from now on, as in `refuse(PUT="QuotaExceeded")`."""
        draft = self._directory / "refusals.new"
        draft.write_text(json.dumps(codes))
        draft.replace(draft.with_suffix(""))

    def changes(self, start: int = 0) -> list[Change]:
        """Return all changes so far, except the first `start`."""
        lines = (self._directory / "changes").read_text().split("\n")[start:-1]
        return [Change(**json.loads(line)) for line in lines]

    def content(self, sha256: str) -> bytes:
        """Return what a change has written, even if the object is deleted."""
        return (self._directory / "contents" / sha256).read_bytes()


@dataclass(frozen=True, slots=True, kw_only=True)
class _Request:
    source: str
    method: str
    path: str
    query: str
    headers: Mapping[str, str]
    body: bytes


class _Bucket:
    """Answers requests with a status and a body."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._objects: dict[str, tuple[str, int]] = {}  # the hash and the size, by name

    def answer(self, request: _Request) -> tuple[int, bytes]:
        if code := self._refusal(request) or self._ordered_refusal(request):
            return _error(403, code)
        bucket, _, name = unquote(request.path).removeprefix("/").partition("/")
        query = dict(parse_qsl(request.query, keep_blank_values=True))
        if bucket != BUCKET:
            return _error(404, "NoSuchBucket")
        if request.method == "GET" and "list-type" in query:
            return 200, self._listing(query.get("prefix", ""), query.get("delimiter", ""))
        if query or not name or request.method not in ("GET", "PUT", "DELETE"):
            return _error(501, "NotImplemented")
        return self._read(name) if request.method == "GET" else self._change(request, name)

    def _read(self, name: str) -> tuple[int, bytes]:
        if name not in self._objects:
            return _error(404, "NoSuchKey")
        return 200, (self._directory / "contents" / self._objects[name][0]).read_bytes()

    def _refusal(self, request: _Request) -> str:
        found = _AUTHORIZATION.fullmatch(request.headers.get("authorization", ""))
        if found is None:
            return "AccessDenied"
        unsigned = request.headers.keys() - found[3].split(";")
        if any(name in ("host", "content-type") or name.startswith("x-amz-") for name in unsigned):
            return "AccessDenied"
        file = self._directory / "keys" / found[1]
        if not file.is_file():
            return "InvalidAccessKeyId"
        if abs(datetime.fromisoformat(request.headers["x-amz-date"]).timestamp() - time.time()) > MAX_SKEW:
            return "RequestTimeTooSkewed"
        signature = _signature(request, file.read_text(), scope=found[2], signed=found[3])
        return "" if signature == found[4] else "SignatureDoesNotMatch"

    def _ordered_refusal(self, request: _Request) -> str:
        file = self._directory / "refusals"
        return str(json.loads(file.read_text()).get(request.method, "")) if file.exists() else ""

    def _change(self, request: _Request, name: str) -> tuple[int, bytes]:
        digest = ""
        self._objects.pop(name, None)
        if request.method == "PUT":
            digest = hashlib.sha256(request.body).hexdigest()
            file = self._directory / "contents" / digest
            if not file.exists():  # the test may be reading it
                file.write_bytes(request.body)
            self._objects[name] = (digest, len(request.body))
        change = Change(time=time.time(), source=request.source, name=name, sha256=digest)
        with (self._directory / "changes").open("a") as changes:
            changes.write(json.dumps(asdict(change)) + "\n")
        return (200 if digest else 204), b""

    def _listing(self, prefix: str, delimiter: str) -> bytes:
        rows = {}
        for name, (_, size) in sorted(self._objects.items()):
            if not name.startswith(prefix):
                continue
            if delimiter and delimiter in name.removeprefix(prefix):
                common = name[: name.index(delimiter, len(prefix))] + delimiter
                rows[common] = f"<CommonPrefixes><Prefix>{escape(common)}</Prefix></CommonPrefixes>"
            else:
                rows[name] = f"<Contents><Key>{escape(name)}</Key><Size>{size}</Size></Contents>"
        return f"<ListBucketResult><Name>{BUCKET}</Name>{''.join(rows.values())}</ListBucketResult>".encode()


def _signature(request: _Request, secret_key: str, *, scope: str, signed: str) -> str:
    """Compute AWS Signature Version 4. Without TLS, clients sign the hash of the body too."""
    query = "&".join(sorted(request.query.split("&"), key=lambda pair: pair.split("=")))
    headers = "".join(f"{name}:{request.headers.get(name, '')}\n" for name in signed.split(";"))
    body = hashlib.sha256(request.body).hexdigest()
    if request.headers.get("x-amz-content-sha256") == _UNSIGNED:  # behind a proxy that ends TLS
        body = _UNSIGNED
    canonical = "\n".join((request.method, request.path, query, headers, signed, body))
    text = ("AWS4-HMAC-SHA256", request.headers["x-amz-date"], scope, hashlib.sha256(canonical.encode()).hexdigest())
    key = f"AWS4{secret_key}".encode()
    for part in (*scope.split("/"), "\n".join(text)):
        key = hmac.digest(key, part.encode(), "sha256")
    return key.hex()


def _error(status: int, code: str) -> tuple[int, bytes]:
    return status, f"<Error><Code>{code}</Code></Error>".encode()


async def _read_request(reader: asyncio.StreamReader, source: str) -> _Request:
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
    method, target, _ = first.split(" ")
    path, _, query = target.partition("?")
    body = await reader.readexactly(int(headers.get("content-length", 0)))
    return _Request(source=source, method=method, path=path, query=query, headers=headers, body=body)


async def _handle(bucket: _Bucket, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
        while True:
            request = await _read_request(reader, writer.get_extra_info("peername")[0])
            await asyncio.sleep(DELAY)
            status, body = bucket.answer(request)
            date = formatdate(time.time(), usegmt=True)
            head = f"HTTP/1.1 {status} Status\r\nDate: {date}\r\nContent-Length: {len(body)}\r\n\r\n"
            writer.write(head.encode() + body)
            await writer.drain()


async def _serve(directory: Path) -> None:
    for name in ("keys", "contents"):
        (directory / name).mkdir(parents=True)
    server = await asyncio.start_server(partial(_handle, _Bucket(directory)), "0.0.0.0", PORT)
    (directory / "changes").touch()
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(_serve(Path(_DIRECTORY)))
