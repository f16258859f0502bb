"""Installs and removes `kairos-trial`, a temporary watchdog service that rolls back a failed change to the agent."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path

from kairos_app.install.definition import AgentService, Part, RelayService, ServiceFile, ServiceLink
from kairos_app.install.init_system import Init, OpenRcInit, SystemdInit, find_init, running_init
from kairos_app.install.installer import Installation
from kairos_app.install.this_agent import is_service
from kairos_core.system.files import sync_to_disk
from kairos_sdk.service.definition import MARK, log_file
from kairos_sdk.service.openrc import Script
from kairos_sdk.service.systemd import Unit, format_command, quote_word

NAME = "kairos-trial"

_UNIT = """{mark}
{record}
[Unit]
Description=Kairos, undoes a change that the agent does not confirm
RequiresMountsFor={places}
StartLimitIntervalSec=0

[Service]
ExecStart={command}
Restart=always
RestartSec=2s

[Install]
WantedBy=multi-user.target
"""

_SCRIPT = """#!/sbin/openrc-run
{mark}
{record}

description="Kairos, undoes a change that the agent does not confirm"
{daemon}
respawn_delay=2
respawn_max=0

depend() {{
    need localmount
}}
"""


class SystemdWatchdog(SystemdInit):
    """Controls the watchdog's service with systemctl."""

    service = NAME
    program = "watchdog"
    definition = Unit(NAME).file

    def parts(self, service: AgentService | RelayService) -> tuple[Part, ...]:
        places = " ".join(map(quote_word, (service.program[0], service.program[-1])))
        text = _UNIT.format(mark=MARK, record=service.record(), places=places, command=format_command(service.program))
        return ServiceFile(self.definition, text), ServiceLink(Unit(NAME).boot_link, self.definition)


class OpenRcWatchdog(OpenRcInit):
    """Controls the watchdog's service with rc-service."""

    service = NAME
    program = "watchdog"
    definition = Script(NAME).file
    log = log_file(NAME)

    def parts(self, service: AgentService | RelayService) -> tuple[Part, ...]:
        daemon = Script(NAME).format_daemon(shlex.quote(service.program[0]), service.program[1:])
        text = _SCRIPT.format(mark=MARK, record=service.record(), daemon=daemon)
        return ServiceFile(self.definition, text, 0o755), ServiceLink(Script(NAME).boot_link, self.definition)


def install(state: Path) -> None:
    """Start the rollback watchdog now and at each boot, or keep another version's. Raises ServiceError, OSError."""
    init = _watchdog_for(find_init(Path("/"), must_run=True))
    installation = Installation(init, is_live=True)
    service = installation.installed()
    if service is None or service.program[0] == sys.executable:  # pip may have replaced the module that it names
        service = AgentService((sys.executable, "-P", "-m", "kairos_app.install.trial_watchdog", str(state)))
    written = installation.install(service, now=True).written
    sync_to_disk(Path(init.definition), *{Path(path).parent for path in written})


def uninstall(*, is_agent: bool = True) -> list[str]:
    """Stop and remove the watchdog, and return the steps done. Raises ServiceError.

    An agent that is not the service has no watchdog, and leaves that of the service alone.
    """
    init = running_init() if is_service() or not is_agent else None
    return Installation(_watchdog_for(init), is_live=True).uninstall(purge=False) if init else []


def _watchdog_for(init: Init) -> Init:
    return SystemdWatchdog() if isinstance(init, SystemdInit) else OpenRcWatchdog()
