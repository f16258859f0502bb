"""The definition of the agent and relay services: their files, links and command lines. No I/O."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass

from kairos_sdk.service.definition import File

_RECORD = "# Installed as: "

SERVICE = "kairos"
STATE = "/var/lib/kairos"
RUN = "/run/kairos"
ENVIRONMENT = "/etc/kairos/agent.env"

ENVIRONMENT_TEXT = """\
# Environment of the Kairos agent, one NAME="value" a line. Yours: written once, readable by root alone.
# A proxy for downloads, for example: HTTPS_PROXY="http://user:password@proxy.example:3128"
"""


@dataclass(frozen=True, slots=True)
class ServiceFile(File):
    """A file that belongs to the Kairos service.

    If `yours` is set, the user may edit the file. Kairos then corrects only its permissions, never its content.
    """

    mode: int = 0o644
    yours: bool = False


@dataclass(frozen=True, slots=True)
class ServiceLink:
    """A symbolic link that makes the init system start the service at boot."""

    path: str
    target: str


Part = ServiceFile | ServiceLink


@dataclass(frozen=True, slots=True)
class AgentService:
    """The agent that a service starts: its executable and the options of `kairos start`. All paths are absolute."""

    program: tuple[str, ...]
    configs: tuple[str, ...] = ()
    state: str = STATE
    api: str = ""

    def command(self) -> tuple[str, ...]:
        """Return the command line, without options that have their default value. It contains no secret."""
        configs = (f"--config={config}" for config in self.configs)
        state = (f"--state={self.state}",) if self.state != STATE else ()
        api = (f"--api={self.api}",) if self.api else ()
        return (*self.program, "start", *configs, *state, *api)

    def record(self) -> str:
        """Return a comment line for the service file, which records the agent's installation options."""
        return _RECORD + json.dumps(asdict(self))


@dataclass(frozen=True, slots=True)
class RelayService:
    """The relay that a service starts: its executable and the options of `kairos relay`."""

    program: tuple[str, ...]
    options: tuple[str, ...] = ()

    def command(self) -> tuple[str, ...]:
        return (*self.program, "relay", *self.options)

    def record(self) -> str:
        """Return a comment line for the service file, which records the relay's installation options."""
        return _RECORD + json.dumps(asdict(self))


def has_record(text: str) -> bool:
    """Return True if Kairos wrote this service file."""
    return any(line.startswith(_RECORD) for line in text.splitlines())


def records_program(text: str, executable: str) -> bool:
    """Return True if Kairos wrote this service file, and the service runs the given executable."""
    start = _RECORD + json.dumps({"program": [executable]}).removesuffix("}")
    return any(line.startswith(start) for line in text.splitlines())


def read_record(text: str) -> AgentService | None:
    """Read the agent's options from a service file. None if they are damaged or Kairos did not write the file."""
    for line in text.splitlines():
        if line.startswith(_RECORD):
            try:
                saved = json.loads(line.removeprefix(_RECORD))
                saved |= {name: tuple(map(str, saved[name])) for name in ("program", "configs")}
                return AgentService(**saved)
            except (ValueError, TypeError, KeyError):
                return None
    return None


def environment_file() -> ServiceFile:
    """Return the service's environment file. It is the only file of the service that may hold secrets."""
    return ServiceFile(ENVIRONMENT, ENVIRONMENT_TEXT, 0o600, yours=True)
