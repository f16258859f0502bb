"""The child process of a store. A NAS may hang, and an S3 client is large, so neither belongs in the agent.

A message is a line of JSON, followed by as many bytes as its key `length` says. The first one on stdin has the
destination. Each further one is a request, and gets one answer on stdout, with `result` or `error`. A message with a
`TransferState` before the answer shows progress.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

from kairos_core.system.files import commit, is_present
from kairos_sdk.errors import OperationError, OutageError, disk_errors
from kairos_sdk.host.files import file_digest, make_directory, private
from kairos_sdk.offsite.backend import Backend
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.directory import Directory
from kairos_sdk.offsite.pacing import Pacer
from kairos_sdk.transfers.watch import TransferState

if TYPE_CHECKING:
    from kairos_sdk.offsite.s3 import Bucket

MAX_LISTED = 1_000_000
"""Names in one listing. With restic's files of 16 MB, that is 16 TB. It bounds the memory for an endless listing."""


class _Source:
    """Reads a file, and withholds its last bytes if the hash is wrong, so that no backend completes a damaged copy."""

    def __init__(self, file: IO[bytes], name: str, expected: str) -> None:
        self.size = file.seek(0, os.SEEK_END)
        file.seek(0)
        self._file = file
        self._name = name
        self._expected = expected
        self._remaining = self.size
        self._hash = hashlib.sha256()
        self.read(0)  # a backend never reads an empty file, whose hash may be wrong too

    def read(self, size: int, /) -> bytes:
        wanted = min(size, self._remaining)
        with disk_errors(f"read the original of {self._name}"):
            data = self._file.read(wanted)
        self._hash.update(data)
        self._remaining -= wanted
        is_wrong = not self._remaining and self._expected not in ("", self.digest())
        if is_wrong or len(data) < wanted:
            raise OperationError(f"the original of {self._name} does not match its hash. Check this machine's disk")
        return data

    def digest(self) -> str:
        return self._hash.hexdigest()


class Worker:
    """Carries out the requests of `Store`, whose methods describe them."""

    def __init__(self, destination: Destination, pacer: Pacer) -> None:
        self._destination = destination
        self._pacer = pacer
        self._backend: Backend = Directory(Path(destination.url), pacer)
        self._bucket: Bucket | None = None

    def answer(self, request: Mapping[str, Any], data: bytes) -> tuple[Any, bytes]:  # noqa: PLR0911
        """Return the result of a request, and the bytes that follow it. Raises OperationError."""
        name = request["name"]
        self._pacer.start(0)
        if self._destination.is_bucket:
            self._open_bucket().client.clock_offset = request["clock_offset"]
        match request["action"]:
            case "put":
                with disk_errors(f"read {request['path']}"), open(request["path"], "rb") as file:
                    return self._put(name, file, request["sha256"]), b""
            case "write":
                return self._put(name, io.BytesIO(data), ""), b""
            case "get":
                return self._get(name, Path(request["path"]), request["size"], request["sha256"]), b""
            case "verify":
                return self._download(name, None, request["size"], request["sha256"]), b""
            case "read":
                content = io.BytesIO()
                return self._download(name, content, request["size"], ""), content.getvalue()
            case "files":
                return None, json.dumps(dict(self._bounded(self._backend.files(name)))).encode()
            case "directories":
                return None, json.dumps(list(self._bounded(self._backend.directories(name)))).encode()
            case _:
                assert request["action"] == "delete"
                return self._backend.delete(name), b""

    def _open_bucket(self) -> Bucket:
        if self._bucket is None:
            from kairos_sdk.offsite.s3 import Bucket  # noqa: PLC0415 - a directory does not need the large client

            self._bucket = Bucket(self._destination, self._pacer)
            self._backend = self._bucket
        return self._bucket

    def _put(self, name: str, file: IO[bytes], expected: str) -> tuple[int, str]:
        source = _Source(file, name, expected)
        self._pacer.start(source.size)
        self._backend.put(name, source)
        return source.size, source.digest()

    def _get(self, name: str, path: Path, size: int, digest: str) -> str:
        draft = path.with_name(f".{path.name}.draft")
        with disk_errors(f"write {path}"):
            make_directory(path.parent)
            try:
                fault = ""
                if not self._resume(name, draft, size, digest):
                    self._pacer.start(size)
                    with open(draft, "wb", opener=private) as file:
                        fault = self._download(name, file, size, digest)
                if not fault:
                    commit(draft, path)
            except OutageError:
                raise  # the draft stays for the next attempt
            except Exception:
                draft.unlink(missing_ok=True)
                raise
            draft.unlink(missing_ok=True)
        return fault

    def _resume(self, name: str, draft: Path, size: int, digest: str) -> bool:
        """Complete the draft of an interrupted download. Return False if there is none, or it is of no use."""
        offset = draft.stat().st_size if is_present(draft) else 0
        if not 0 < offset < size:
            return False
        self._pacer.start(size, offset)
        try:
            with open(draft, "ab", opener=private) as file:
                self._download(name, file, size, "", offset)
        except OutageError:
            raise
        except OperationError:  # such as from a service that knows no ranges
            return False
        return file_digest(draft) == digest

    def _download(self, name: str, target: IO[bytes] | None, limit: int, digest: str, offset: int = 0) -> str:
        """Read up to the byte `limit`. Return "missing" or "damaged", or "" if the file is good."""
        size = offset
        found = hashlib.sha256()
        try:
            for chunk in self._backend.get(name, offset):
                size += len(chunk)
                if size > limit:
                    return "damaged"
                found.update(chunk)
                if target:
                    target.write(chunk)
                self._pacer.advanced(len(chunk))
        except FileNotFoundError:
            return "missing"
        return "" if digest in ("", found.hexdigest()) else "damaged"

    def _bounded[T](self, entries: Iterable[T]) -> Iterator[T]:
        for count, entry in enumerate(entries):
            if count == MAX_LISTED:
                raise OperationError(f"{self._destination} has more than {MAX_LISTED} files. Use an empty prefix")
            self._pacer.advanced()
            yield entry


def _send(message: Mapping[str, Any], data: bytes = b"") -> None:
    sys.stdout.buffer.write(json.dumps({**message, "length": len(data)}).encode() + b"\n")
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def main() -> None:
    """Answer requests until stdin ends."""
    start = json.loads(sys.stdin.buffer.readline())

    def report() -> None:
        _send(TransferState(done=pacer.done, total=pacer.total, is_waiting=pacer.is_waiting).to_json())

    pacer = Pacer(start["rate"], report)
    worker = Worker(Destination(**start["destination"]), pacer)
    while line := sys.stdin.buffer.readline():
        request = json.loads(line)
        try:
            result, data = worker.answer(request, sys.stdin.buffer.read(request["length"]))
        except OperationError as error:
            _send({"error": str(error), "outage": isinstance(error, OutageError)})
        except Exception as error:
            # Only the type is shown, because the text of a library's error may contain credentials.
            failure = f"cannot access {start['destination']['url']}: unexpected {type(error).__name__}"
            _send({"error": f"{failure}. Please report this as a bug"})
        else:
            _send({"result": result}, data)


if __name__ == "__main__":
    main()
