"""Runs a command until it exits, with or without an event loop, and reports failures with consistent messages."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kairos_core.errors import EngineError, ServiceError
from kairos_sdk.host.processes import run_process
from kairos_sdk.host.proxy import proxy_variables

START_STOP_TIMEOUT = 120.0
"""Seconds that a start or stop may take. By default systemd gives up on either after 90."""


@dataclass(frozen=True, slots=True)
class Command:
    """A command line, the exit codes that count as success, and the timeout in seconds after which it is killed.

    `variables` are added to the environment.
    """

    argv: tuple[str, ...]
    accept: Container[int] = (0,)
    timeout: float = 60.0
    variables: Mapping[str, str] = field(default_factory=dict, kw_only=True, repr=False)

    def __str__(self) -> str:
        return " ".join(self.argv)

    async def run(self) -> tuple[int, str]:
        """Run the command for a Kubernetes engine, and return its exit code and output. Raises EngineError."""
        code, output, errors = await self.complete()
        if code not in self.accept:
            raise EngineError(self._failed(code, errors.strip() or output.strip()))
        return code, output

    async def complete(self) -> tuple[int, str, str]:
        """Run the command and return its exit code, stdout and stderr. Any exit code is accepted. Raises EngineError.

        The process is killed if the caller is cancelled. It reaches private addresses without the agent's HTTP proxy.
        """
        environment = {**os.environ, **proxy_variables({}, os.environ, ()), **self.variables}
        try:
            return await run_process(*self.argv, timeout=self.timeout, env=environment)
        except TimeoutError:
            raise EngineError(self._timeout_message()) from None
        except OSError as error:
            raise EngineError(self._not_started(error)) from None

    def run_blocking(self, see: str = "") -> tuple[int, str]:
        """Run the command from the CLI and return its exit code and output. Raises ServiceError.

        The process inherits stdin, so it can prompt for a password. `see` is a command that explains a failure.
        """
        try:
            done = subprocess.run(
                self.argv, capture_output=True, text=True, errors="replace", check=False, timeout=self.timeout
            )
        except OSError as error:
            raise ServiceError(self._not_started(error)) from None
        except subprocess.TimeoutExpired:
            raise ServiceError(f"{self._timeout_message()} Try running it manually.") from None
        if done.returncode not in self.accept:
            failure = self._failed(done.returncode, " ".join((done.stderr or done.stdout).split()))
            raise ServiceError(f"{failure} See: {see}" if see else failure)
        return done.returncode, done.stdout

    def _not_started(self, error: OSError) -> str:
        return f"cannot run '{self}': {error.strerror}. Is {self.argv[0]} installed?"

    def _timeout_message(self) -> str:
        return f"'{self}' did not exit within {self.timeout:.0f} s and was killed."

    def _failed(self, code: int, output: str) -> str:
        return f"'{self}' failed with exit code {code}: {output or 'no output'}"


def locate_program(name: str, places: Sequence[str], root: Path = Path("/")) -> str | None:
    """Find an executable in PATH. If it is not there, return the first executable file among the absolute `places`.

    PATH is ignored if `root` is not /, because it describes the running system.
    """
    found = shutil.which(name) if root == Path("/") else None
    paths = (str(root / place.lstrip("/")) for place in places)
    return found or next((path for path in paths if os.access(path, os.X_OK)), None)
