"""A service that loads a saved nftables table at boot, because the init system starts Kubernetes without the agent.

Nothing depends on it, so a failure only leaves the ports open until the agent starts.
Sources: systemd.special(7), on network-pre.target; openrc-run(8).
"""

from __future__ import annotations

import logging
import os
import shlex
from pathlib import Path
from typing import NamedTuple

from kairos_core.errors import ServiceError
from kairos_core.host.files import write_whole
from kairos_core.system.files import sync_to_disk
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.service.definition import MARK
from kairos_sdk.service.detection import InitSystem, running_init_system
from kairos_sdk.service.installed_files import under_root
from kairos_sdk.service.openrc import Script
from kairos_sdk.service.systemd import RELOAD, Unit, format_command

logger = logging.getLogger(__name__)

TIMEOUT = 20
"""The most seconds for which a hanging nft delays the start of Kubernetes."""

_UNIT = """{mark}
{record}
[Unit]
Description=Kairos, closes ports until the agent starts
# Ordered like a service that configures the network: after other firewalls, which may flush all rules, and before the
# target that Kubernetes and the agent wait for.
DefaultDependencies=no
After=local-fs.target network-pre.target
Before=network-online.target shutdown.target
Conflicts=shutdown.target

[Service]
Type=oneshot
ExecStart={command}
TimeoutStartSec={timeout}

[Install]
WantedBy=multi-user.target
"""

_SCRIPT = """#!/sbin/openrc-run
{mark}
{record}

description="Kairos, closes ports until the agent starts"

depend() {{
    need localmount
    after firewall
}}

start() {{
    timeout {timeout} {command}
}}
"""

# Through a pipe, because SELinux may keep nft from reading the file.
_LOAD = 'test ! -e "$1" || cat "$2" | "$3" -f -'


class _Paths(NamedTuple):
    link: str
    rules: str
    definition: str


class BootService:
    """The service `name`, which loads one table at each boot while the file `marker` exists.

    The marker is in the agent's state directory.
    """

    def __init__(self, name: str, root: Path = Path("/")) -> None:
        self._name = name
        self._root = root
        self._saved = ""
        self._has_failed = False
        unit = Unit(name)
        self._paths = {
            InitSystem.SYSTEMD: _Paths(unit.boot_link, f"{unit.file}.nft", unit.file),
            # The runlevel `boot` ends before `default` starts Kubernetes.
            InitSystem.OPENRC: _Paths(f"/etc/runlevels/boot/{name}", f"/etc/conf.d/{name}.nft", Script(name).file),
        }

    async def save(self, script: str, marker: Path) -> None:
        """Have these nft commands run at each boot. A failure, as on a full disk, is logged: call this again later."""
        if script == self._saved:
            return
        try:
            await finish_in_thread(self._install, script, marker)
        except OSError as error:
            if not self._has_failed:
                logger.warning("cannot save %s, so ports may be open after a reboot: %s", self._name, error)
            self._has_failed = True
        else:
            self._saved = script
            self._has_failed = False

    def remove(self, marker: Path | None = None) -> list[str]:
        """Remove the service, and return the steps done. Blocks. Raises ServiceError.

        With a `marker`, the service of an agent with another state directory stays.
        """
        self._saved = ""
        done = []
        for paths in self._paths.values():
            lines = read_or_empty(self._path(paths.definition)).splitlines()
            if (_record(marker) if marker else MARK) not in lines:
                continue
            for path in paths:
                try:
                    self._path(path).unlink(missing_ok=True)
                except OSError as error:
                    raise ServiceError(f"cannot remove {path}: {error.strerror}. Delete it as root") from None
            done.append(f"removed {paths.definition}")
        if done and running_init_system(self._root) is InitSystem.SYSTEMD:
            Unit(self._name).reset_failed().run_blocking()
            RELOAD.run_blocking()
        return done

    def _install(self, script: str, marker: Path) -> None:
        system = running_init_system(self._root)
        nft = find_nft()
        if system is None or nft is None:  # without an init system, only the agent starts Kubernetes
            return
        paths = self._paths[system]
        command = ("/bin/sh", "-c", _LOAD, "sh", str(marker.absolute()), str(self._path(paths.rules)), nft)
        values = {"mark": MARK, "record": _record(marker), "timeout": TIMEOUT}
        # The definition is written first and removed last, so that `remove` finds what an interruption has left.
        if system is InitSystem.SYSTEMD:
            self._write(paths.definition, _UNIT.format(command=format_command(command), **values), 0o644)
        else:
            self._write(paths.definition, _SCRIPT.format(command=shlex.join(command), **values), 0o755)
        self._write(paths.rules, script, 0o600)
        link = self._path(paths.link)
        if not link.is_symlink():
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(paths.definition)
            sync_to_disk(link.parent)

    def _write(self, name: str, text: str, mode: int) -> None:
        path = self._path(name)
        if read_or_empty(path) != text:
            write_whole(path, text.encode())
        if path.stat().st_mode & 0o777 != mode:
            path.chmod(mode)

    def _path(self, name: str) -> Path:
        return under_root(self._root, name)


def _record(marker: Path) -> str:
    """Return the line that tells which agent has installed a service."""
    return f"# Only with: {os.path.realpath(marker)!a}"
