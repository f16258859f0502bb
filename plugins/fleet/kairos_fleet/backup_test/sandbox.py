"""The agent's side of a sandbox. See `inside` for the other side."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kairos_core import EngineError
from kairos_core.interfaces.backup_test import Sandbox
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.host.heavy_work import HeavyWork

_PRIVATE = ("/etc", "/run", "/var")
_TEMPORARY = "/tmp"  # noqa: S108 - the sandbox's own
_PROGRAMS = "/run/programs"
_ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/run", "TMPDIR": "/run"}
_MAX_ANSWER = 4 << 20


class NamespaceSandbox(Sandbox):
    """A sandbox in Linux namespaces. It keeps its files in the directory `scratch`, and deletes that when it ends."""

    def __init__(self, scratch: Path, work: HeavyWork | None = None) -> None:
        self._work = work or HeavyWork("the test", 0)
        self._scratch = scratch
        self._private = set[str]()
        self._process: asyncio.subprocess.Process | None = None
        (scratch / "root").mkdir()
        for name in (*_PRIVATE, _PROGRAMS, "/var/log"):
            self.path(name).mkdir(parents=True)
        if not Path(sys.prefix).is_relative_to(_TEMPORARY):  # otherwise this installation would be hidden
            self.path(_TEMPORARY).mkdir()
        self.path("/etc/hosts").write_text("127.0.0.1 localhost\n::1 localhost\n")
        self.path("/etc/passwd").write_text("root:x:0:0::/run:/bin/sh\n")

    def path(self, name: str) -> Path:
        inner = os.path.normpath(f"/{name}").lstrip("/")
        if not inner:
            raise EngineError(f"the settings name {name!a} as a file or a data directory")
        self._private.add(f"/{inner}")
        return self._scratch / "files" / inner

    async def run(self, program: Path, arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> str:
        return str(await self._ask(await self._request(program, arguments, environment) | {"is_service": False}))

    async def start(
        self, program: Path, arguments: Sequence[str], environment: Mapping[str, str] | None = None
    ) -> None:
        await self._ask(await self._request(program, arguments, environment) | {"is_service": True})

    async def read_cluster(self, kubeconfig: str) -> dict[str, Any]:
        """Wait for the API server, and return the result of `read_everything` with the cluster's `uid`."""
        return dict(await self._ask({"kubeconfig": kubeconfig}))

    async def close(self) -> None:
        """Kill all programs, and wait until they are gone."""
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.close()
            await self._process.wait()

    async def _request(
        self, program: Path, arguments: Sequence[str], environment: Mapping[str, str] | None
    ) -> dict[str, Any]:
        name = f"{_PROGRAMS}/{os.path.basename(arguments[0])}"
        if not (copy := self.path(name)).exists():  # the original may be in a container, or in a hidden directory
            await finish_in_thread(shutil.copyfile, program, copy)
            copy.chmod(0o755)
        return {"command": [name, *arguments[1:]], "environment": {**_ENVIRONMENT, **(environment or {})}}

    async def _ask(self, request: Mapping[str, Any]) -> Any:
        if self._process is None:
            pipe = asyncio.subprocess.PIPE
            command = (sys.executable, "-P", "-m", "kairos_fleet.backup_test.inside")
            self._process = await asyncio.create_subprocess_exec(
                *command, self._scratch, stdin=pipe, stdout=pipe, limit=_MAX_ANSWER, start_new_session=True
            )
            self._work.add(self._process)
            await self._ask({"private": sorted(self._private), "addresses": self.addresses})
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(f"{json.dumps(request)}\n".encode())
        answer = json.loads(await self._process.stdout.readline() or '{"error": "the test was killed"}')
        if "error" in answer:
            self._work.raise_if_killed()
            raise EngineError(answer["error"])
        return answer["result"]
