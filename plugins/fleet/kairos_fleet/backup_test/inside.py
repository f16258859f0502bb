"""The first process of a sandbox. It reads one JSON request per line, and answers `{"result"}` or `{"error"}`.

When its input closes, also because the agent was killed, it exits. The kernel then kills the sandbox's programs, and
the parent of this process deletes the scratch directory.
"""

from __future__ import annotations

import encodings.idna  # noqa: F401 - sockets import it late, when the sandbox may hide Python's files
import http.client
import json
import os
import queue
import re
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any, NoReturn

from kairos_fleet.backup_test import namespaces
from kairos_fleet.backup_test.reading import read_everything, wait_for_server
from kairos_sdk.errors import OperationError
from kairos_sdk.host.trees import delete_tree

_TAIL = 1 << 16
_ERROR = re.compile(r"^(?:E\d{4} |F\d{4} |[Ee]rror|panic|.*(?:level=fatal|\"fatal\"| C \| )).*", re.MULTILINE)


class Programs:
    """Starts the programs of a sandbox. Each writes its output to a file there."""

    def __init__(self) -> None:
        self._services: dict[str, subprocess.Popen[bytes]] = {}

    def answer(self, request: dict[str, Any]) -> Any:
        """Carry out a request to run a program, or to read the cluster. Raises OperationError, OSError."""
        if "kubeconfig" in request:
            get = wait_for_server(Path(request["kubeconfig"]), self.check)
            uid = get("/api/v1/namespaces/kube-system")["metadata"]["uid"]
            return read_everything(get) | {"uid": uid}
        name = Path(request["command"][0]).name
        with open(f"/run/{name}.log", "wb") as log:
            process = subprocess.Popen(
                request["command"], env=request["environment"], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        if request["is_service"]:
            self._services[name] = process
        elif process.wait():
            raise _failure(name)
        return _output(name)

    def check(self) -> None:
        """Raise OperationError if a program has exited that should keep running."""
        for name, process in self._services.items():
            if process.poll() is not None:
                raise _failure(name)


def _output(name: str) -> str:
    with open(f"/run/{name}.log", "rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - _TAIL))
        return file.read().decode(errors="replace")


def _failure(name: str) -> OperationError:
    output = _output(name).strip()
    return OperationError(
        f"{name} has failed: {(_ERROR.findall(output) or [output.rpartition(chr(10))[2]])[-1][-400:]}"
    )


def _send(answer: dict[str, Any]) -> None:
    sys.stdout.write(f"{json.dumps(answer)}\n")
    sys.stdout.flush()


def _serve(scratch: Path) -> NoReturn:
    requests: queue.SimpleQueue[Any] = queue.SimpleQueue()

    def listen() -> None:
        try:
            for line in sys.stdin:
                requests.put(json.loads(line))
        finally:
            os._exit(0)

    threading.Thread(target=listen, daemon=True).start()
    programs = Programs()
    while True:
        request = requests.get()
        answer = dict[str, Any]()
        try:
            if "private" in request:
                Path("/proc/self/oom_score_adj").write_text("1000")  # without memory, the kernel kills the test first
                namespaces.enter(scratch / "files", scratch / "root", request["private"], request["addresses"])
                answer = {"result": ""}
            else:
                answer = {"result": programs.answer(request)}
        except (OperationError, OSError, ValueError, LookupError, http.client.HTTPException) as error:
            answer = {"error": str(error)}
        _send(answer)


def main() -> None:
    """Run a sandbox in the scratch directory that the argument names, and then delete that directory."""
    scratch = Path(sys.argv[1])
    try:
        namespaces.unshare(namespaces.PROCESSES)
    except OSError as error:
        _send({"error": error.strerror})
        return
    if not (child := os.fork()):
        try:
            _serve(scratch)
        finally:
            os._exit(1)
    os.waitpid(child, 0)
    delete_tree(scratch, ignore_errors=True)


if __name__ == "__main__":
    main()
