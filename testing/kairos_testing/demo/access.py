"""Gives access to a running demo: a shell on each machine, and the dashboard on the host."""

from __future__ import annotations

import json
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from kairos_testing.demo.laptop import ENVIRONMENT, HOME, LAPTOP
from kairos_testing.lab import Lab, LabError
from kairos_testing.lab.port_forward import forward_port

_MACHINES = "demo-machines.json"
_BRIDGE_PORT = 8080


@asynccontextmanager
async def open_access(lab: Lab) -> AsyncIterator[str]:
    """Allow shells on the demo's machines (`enter_command`), and yield a link that signs in to the dashboard."""
    for machine in lab.machines:
        machine.path(HOME).mkdir(exist_ok=True)
    commands = {machine.name: machine.command_line("env", env=ENVIRONMENT) for machine in lab.machines}
    (lab.directory / _MACHINES).write_text(json.dumps(commands))
    laptop = next(machine for machine in lab.machines if machine.name == LAPTOP)
    token = laptop.path("/run/kairos/api.token").read_text().strip()
    code = (await laptop.run("kairos", "dashboard", "--no-open", env=ENVIRONMENT)).stdout.strip().partition("#")[2]
    async with forward_port(laptop, _BRIDGE_PORT) as port:
        yield f"http://127.0.0.1:{port}/#token={token}&{code}"


def enter_command(name: str, command: Sequence[str] = ()) -> list[str]:
    """Return the command line that runs a command, or a shell, on a machine of the newest demo. Raises LabError."""
    Lab.sweep()
    demos: dict[float, dict[str, list[str]]] = {}
    for file in Path(tempfile.gettempdir()).glob(f"kairos-lab-*/{_MACHINES}"):
        with suppress(OSError, ValueError), file.open() as stream:
            # Anyone can write to /tmp, and the file holds commands.
            if (status := os.fstat(stream.fileno())).st_uid == file.parent.lstat().st_uid == os.geteuid():
                demos[status.st_mtime] = json.load(stream)
    if not demos:
        raise LabError("this user has no running demo. Start one with: kairos demo --keep")
    machines = demos[max(demos)]
    if name not in machines:
        raise LabError(f"the demo has no machine {name!r}. Choose one of: {', '.join(machines)}")
    shell = ["bash", "--norc"] if shutil.which("bash") else ["sh"]
    return [*machines[name], f"TERM={os.environ.get('TERM', 'dumb')}", f"PS1={name}# ", *(command or shell)]
