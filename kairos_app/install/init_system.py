"""The init system of this machine, with the operations that the agent's service needs."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import replace
from pathlib import Path

from kairos_app.install.definition import RELAY, SERVICE, AgentService, Part, RelayService, openrc_parts, systemd_parts
from kairos_core.errors import ServiceError
from kairos_sdk.host.commands import START_STOP_TIMEOUT, Command
from kairos_sdk.service.definition import log_file
from kairos_sdk.service.detection import InitSystem, installed_init_system, running_init_system
from kairos_sdk.service.openrc import MISSING, STOPPED, Script
from kairos_sdk.service.systemd import RELOAD, Unit

NONE = (
    "no init system {verb} {where}: neither systemd nor OpenRC, so nothing would start the agent. In a container, make "
    "`kairos start` the entrypoint; elsewhere, run `kairos start` from your own service manager."
)


class Init(ABC):
    """Defines, starts and stops a Kairos service under one init system. By default, the service is the agent."""

    name: str
    service = SERVICE
    program = "agent"  # what the service runs, for messages
    blank: AgentService | RelayService = AgentService(("kairos",))  # a placeholder, used only to get the paths
    definition: str  # the service file, which also records the installation options
    log: str = ""  # the service's log file

    @property
    @abstractmethod
    def log_command(self) -> str:
        """The command that shows the service's recent log."""

    @property
    def restart_command(self) -> str:
        """The command that restarts the service."""
        return f"systemctl restart {self.service}"

    @abstractmethod
    def for_relay(self) -> Init:
        """Return an object for the same init system that controls the relay's service instead of the agent's."""

    @abstractmethod
    def parts(self, service: AgentService | RelayService) -> tuple[Part, ...]:
        """Return the files and links of the service. No I/O."""

    @abstractmethod
    def reload(self) -> None:
        """Make the init system reload changed files. Raises ServiceError."""

    @abstractmethod
    def is_running(self) -> bool:
        """Return True if the service is running or starting."""

    @abstractmethod
    def start(self, *, afresh: bool) -> None:
        """Start the service and wait until it is up. If `afresh` is set, restart a running one. Raises ServiceError."""

    @abstractmethod
    def stop(self) -> None:
        """Stop the service if it is running. Raises ServiceError."""


class SystemdInit(Init):
    """Controls the agent's service with systemctl."""

    name = "systemd"
    definition = Unit(SERVICE).file

    @property
    def log_command(self) -> str:
        return f"journalctl -u {self._unit} -n 50"

    def for_relay(self) -> Init:
        return SystemdRelay()

    def parts(self, service: AgentService | RelayService) -> tuple[Part, ...]:
        return systemd_parts(service)

    def reload(self) -> None:
        _run(RELOAD)

    def is_running(self) -> bool:
        _, shown = _run(self._unit.show("ActiveState"))
        return shown.strip() in ("active", "activating", "reloading")

    def start(self, *, afresh: bool) -> None:
        _run(self._unit.command("restart" if afresh else "start"), see=self.log_command)

    def stop(self) -> None:
        _run(self._unit.stop())
        _run(self._unit.reset_failed())

    @property
    def _unit(self) -> Unit:
        return Unit(self.service)


class OpenRcInit(Init):
    """Controls the agent's service with rc-service."""

    name = "OpenRC"
    definition = Script(SERVICE).file
    log = log_file(SERVICE)

    @property
    def log_command(self) -> str:
        return f"tail -n 50 {self.log}"

    @property
    def restart_command(self) -> str:
        return f"rc-service {self.service} restart"

    def for_relay(self) -> Init:
        return OpenRcRelay()

    def parts(self, service: AgentService | RelayService) -> tuple[Part, ...]:
        return openrc_parts(service)

    def reload(self) -> None:
        """Do nothing: OpenRC detects changed scripts by their modification times."""

    def is_running(self) -> bool:
        code, _ = _run(Script(self.service).status(accept=range(256)))
        return code not in (MISSING, STOPPED)  # other codes: starting, stopping, or restarting after a crash

    def start(self, *, afresh: bool) -> None:
        script = Script(self.service)
        _run(script.restart() if afresh else script.start(), see=self.log_command)

    def stop(self) -> None:
        _run(Script(self.service).stop())


class SystemdRelay(SystemdInit):
    """Controls the relay's service with systemctl."""

    service = RELAY
    program = "relay"
    definition = Unit(RELAY).file
    blank = RelayService(("kairos",))


class OpenRcRelay(OpenRcInit):
    """Controls the relay's service with rc-service."""

    service = RELAY
    program = "relay"
    definition = Script(RELAY).file
    blank = RelayService(("kairos",))
    log = log_file(RELAY)


_INITS: dict[InitSystem, type[Init]] = {InitSystem.SYSTEMD: SystemdInit, InitSystem.OPENRC: OpenRcInit}


def running_init(root: Path = Path("/")) -> Init | None:
    """Return the running init system of this machine, or None if there is none, as in most containers."""
    system = running_init_system(root)
    return _INITS[system]() if system else None


def installed_init(root: Path = Path("/")) -> Init | None:
    """Return the init system that is installed in an image."""
    system = installed_init_system(root)
    return _INITS[system]() if system else None


def find_init(root: Path, *, must_run: bool) -> Init:
    """Return the running init system. If `must_run` is False, also accept one that is only installed, as in an image.

    Raises ServiceError when there is none.
    """
    found = running_init(root) or (None if must_run else installed_init(root))
    if found is None:
        where = "this machine" if root == Path("/") else str(root)
        raise ServiceError(NONE.format(verb="runs" if must_run else "is installed on", where=where))
    return found


def _run(command: Command, see: str = "") -> tuple[int, str]:
    """Run a command with the long start/stop timeout, because `kairos install` waits until the service is up."""
    return replace(command, timeout=START_STOP_TIMEOUT).run_blocking(see)
