"""Implements `kairos engine` for a supervised service: start, stop, and read the log with secrets redacted."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable, Collection, Sequence

from kairos_core.errors import EngineError
from kairos_core.interfaces import EngineService, Exits
from kairos_sdk.host.processes import child_process
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

__all__ = ["SupervisedService"]

MAX_LINE = 1 << 20
"""Maximum bytes in a log line. Kubernetes writes far shorter lines; the limit bounds memory on a corrupt log."""

_PLAIN = frozenset(("NO_PROXY", "no_proxy"))

Blot = Callable[[str, Sequence[str]], str]
"""A function that redacts the given secrets in a line, and any text that looks like a secret of the engine."""


class SupervisedService(EngineService):
    """Controls the Kubernetes service that an engine has installed. The engine's `state.json` names the service.

    `plain` lists the environment variables that may be shown. All others may contain a secret, and are redacted.
    `keys` is the directory of the cluster's keys, if it is outside the data directory. `more_secrets` reads the
    secrets in the engine's other files, and may block.
    """

    def __init__(  # noqa: PLR0913 - the options are keywords
        self,
        supervisor: Supervisor,
        disk: Disk,
        blot: Blot,
        plain: Collection[str] = (),
        *,
        keys: str = "",
        more_secrets: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        """Read the service name from the engine's `state.json`. Raises EngineError if that file cannot be read."""
        self.name = disk.state().service
        self._supervisor = supervisor
        self._disk = disk
        self._blot = blot
        self._plain = _PLAIN.union(plain)
        self._keys = keys
        self._more_secrets = more_secrets

    async def is_running(self) -> bool:
        return await self._supervisor.is_running(self.name)

    async def start(self) -> None:
        await self._supervisor.start(self.name)

    async def stop(self) -> None:
        await self._supervisor.stop(self.name)

    async def exits(self) -> Exits:
        return await self._supervisor.exits(self.name)

    async def log(self, lines: int, *, follow: bool = False) -> AsyncGenerator[str]:
        secrets = await asyncio.to_thread(self.secrets)
        argv = self._supervisor.log_command(self.name, lines, follow=follow)
        async with contextlib.aclosing(output_lines(argv)) as printed:
            async for line in printed:
                yield self._blot(line, secrets)

    def set_aside_data(self) -> Sequence[str]:
        roots = [self._disk.path(name) for name in (self._disk.state().data_directory, self._keys) if name]
        found = (
            each for root in roots for each in (*root.parent.glob(f"{root.name}.until-*"), *root.glob("*.until-*"))
        )
        return sorted(map(str, found))  # see `Disk.retire`

    def secrets(self) -> Sequence[str]:
        variables = [value for name, value in self._disk.environment().items() if name not in self._plain]
        return [*variables, *self._more_secrets()]


async def output_lines(argv: tuple[str, ...]) -> AsyncGenerator[str]:
    """Yield a command's output line by line, and kill it when the caller stops reading. Raises EngineError."""
    pipe = asyncio.subprocess.PIPE
    try:
        async with child_process(*argv, stdout=pipe, stderr=pipe, limit=MAX_LINE) as process:
            assert process.stdout is not None
            assert process.stderr is not None
            stderr = asyncio.create_task(process.stderr.read())  # it ends when the pipe is closed
            while line := await process.stdout.readline():
                yield line.decode(errors="replace").rstrip("\n")
            errors = (await stderr).decode(errors="replace").strip()
            if await process.wait() != 0:
                raise EngineError(f"the service's log cannot be read: {errors or 'no error output'}. Run as root.")
    except OSError as error:
        raise EngineError(f"cannot run '{argv[0]}': {error.strerror}. Is it installed?") from None
    except ValueError:
        raise EngineError(
            f"the service's log has a line of more than {MAX_LINE} bytes. Read it with: {' '.join(argv)}"
        ) from None
