"""Observes what a simulated machine does: its writes to the disk, and its agent's programs and traffic."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator

from kairos_testing.lab import Machine
from kairos_testing.virtual.system.files import real, resolve
from kairos_testing.virtual.system.kernel import Process, kernel

_IN_MEMORY = ("/proc", "/run", "/sys")


class Activity:
    """The activity of a machine since this object was created. Its agent must keep running. No time passes here."""

    def __init__(self, machine: Machine) -> None:
        self._root = resolve(machine.path(""))
        self._logs = resolve(machine.directory / "log")
        self._agent = _agent_of(machine)
        self._files = self._read_files()
        self._started = self._agent.started.copy()
        self._connections = self._agent.connections.copy()
        self._traffic = self._agent.traffic.copy()

    def written(self) -> list[str]:
        """Return the files and directories that any process has changed. A log's name has no leading slash."""
        return sorted({path for path, _ in self._files.items() ^ self._read_files().items()})

    def programs(self) -> Counter[str]:
        """Return how often the agent has started each command line."""
        return self._agent.started - self._started

    def connections(self) -> Counter[int]:
        """Return how often the agent has connected to each TCP port."""
        return self._agent.connections - self._connections

    def traffic(self) -> Counter[str]:
        """Return the bytes that the agent has exchanged with other machines, by protocol and port, such as "udp/7373".

        Datagrams count with their IPv4 and UDP headers, and streams without any.
        """
        return self._agent.traffic - self._traffic

    def _read_files(self) -> dict[str, tuple[int, int]]:
        # The real times, because the virtual ones miss the writes of SQLite, and those to a file that stays open.
        return dict(_walk(self._root, "/")) | dict(_walk(f"{self._logs}/", ""))


def _agent_of(machine: Machine) -> Process:
    on_machine = (each for each in kernel.processes.values() if each.computer.name == machine.name)
    [agent] = (each for each in on_machine if {"kairos_app.cli", "start"} <= set(each.command))
    return agent


def _walk(root: str, path: str) -> Iterator[tuple[str, tuple[int, int]]]:
    """Yield the real time of the last change and the size of everything below a directory."""
    with real.scandir(root + path) as entries:
        for entry in entries:
            name = os.path.join(path, entry.name)
            if name in _IN_MEMORY:
                continue
            status = entry.stat(follow_symlinks=False)
            yield name, (status.st_ctime_ns, status.st_size)
            if entry.is_dir(follow_symlinks=False):
                yield from _walk(root, name)
