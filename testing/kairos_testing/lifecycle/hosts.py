"""A machine of the lifecycle test: its power, its disk, and an init system that keeps the agent running."""

from __future__ import annotations

import asyncio
import secrets
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from kairos_app.api.client import ApiClient
from kairos_core.errors import ControlError
from kairos_testing.agents import CONFIG, SOCKET, Agent
from kairos_testing.fleets import KEY_FILE
from kairos_testing.lab import LabError, Machine
from kairos_testing.lifecycle.adapter import processes
from kairos_testing.lifecycle.archives import write_tree
from kairos_testing.lifecycle.foreign_files import changed_files, mount_busy_volume, place_files
from kairos_testing.lifecycle.spans import Span
from kairos_testing.lifecycle.stored_backups import StoredBackup, read_backups, read_cluster_backups

CLUSTER = "lab"
"""The cluster's name on the laptop."""

CONFIG_HOME = "/var/lib/kairos/config"
"""The operator's ~/.config."""

CLUSTER_FILE = f"{CONFIG_HOME}/kairos/{CLUSTER}.yaml"

ENVIRONMENT = {"KAIROS_OPERATOR_KEY": KEY_FILE, "XDG_CONFIG_HOME": CONFIG_HOME, "XDG_CACHE_HOME": "/run/cache"}

RESTART_DELAY = 2.0
"""Seconds until an agent that has exited starts again, as under systemd."""

_VERSIONS = "/opt/kairos"
_STATE = "/var/lib/kairos"


class Outages:
    """The times in which a machine had a certain kind of fault."""

    def __init__(self) -> None:
        self._ended: list[Span] = []
        self._since: float | None = None

    def begin(self) -> None:
        if self._since is None:
            self._since = time.time()

    def end(self) -> None:
        self._ended = self.spans()
        self._since = None

    def spans(self) -> list[Span]:
        """Return each outage, including one that has not ended."""
        return self._ended if self._since is None else [*self._ended, Span(self._since, time.time())]

    def lengths(self) -> list[float]:
        """Return the seconds of each outage."""
        return [each.seconds for each in self.spans()]


class Host:
    """A lab machine that runs `kairos COMMAND` whenever it is on. Methods raise LabError.

    Kairos' state directory is a file system of its own, so that it can become full.
    """

    def __init__(self, machine: Machine, command: str = "start") -> None:
        self.machine = machine
        self.name = machine.name
        self._command = command
        self.config = CONFIG  # the file or directory that the agent reads
        self.is_on = False
        self.outages = Outages()  # it was off, frozen or cut off
        self.agent_stops = Outages()
        self.kubelet_outages = Outages()  # the machine was well, but no master could hear its kubelet
        self.full_disks = Outages()
        self.lost_disks: list[float] = []  # Unix times
        self.rollbacks = 0  # how often its disk has gone back in time
        self.installed_with = ""  # a version of Kubernetes
        self.offered: set[str] = set()  # the versions that upgrades have offered it since then
        self.checked_starts = 0  # of Kubernetes, from this disk
        self._agent = Agent(machine)
        self._backups: frozenset[StoredBackup] = frozenset()
        self._has_foreign_files = False
        self._changed_foreign_files: set[str] = set()
        self._read_until = 0  # in the agent's log
        self._service: asyncio.Task[None] | None = None
        self._state = machine.file_system(_STATE)

    @property
    def disk(self) -> str:
        """An id that changes when the disk is replaced."""
        return self.machine.machine_id

    def still_has(self, version: str) -> bool:
        """Return True if the machine was installed with this version, and must have kept it as the previous one."""
        return version == self.installed_with and len(self.offered - {version}) <= 1

    def new_log(self) -> str:
        """Return what the agent has logged since the last call."""
        with suppress(FileNotFoundError), (self.machine.directory / "log/agent.log").open("rb") as file:
            file.seek(self._read_until)
            text = file.read()
            self._read_until += len(text)
            return text.decode(errors="replace")
        return ""

    def agent_starts(self) -> int:
        """Return how often the agent has started. Its process id cannot tell, because a restart may keep that."""
        return (self.machine.directory / "log/agent.log").read_bytes().count(b"node is running with the peer id")

    def backups_of(self, claim: str) -> frozenset[StoredBackup]:
        """Return a claim's backups on the disk.

        A machine that is off has those of its last moment, even if its disk is lost: the cluster cannot know that.
        """
        self._read_backups()
        return frozenset(each for each in self._backups if each.claim == claim)

    def all_backups(self) -> frozenset[StoredBackup]:
        """Return the backups of the cluster and of all volumes on the disk. Raises LabError or OSError if it is off."""
        return read_backups(self.machine) | read_cluster_backups(self.machine)

    def _read_backups(self) -> None:
        if self.is_on:
            with suppress(LabError, OSError):  # it is rebooting
                self._backups = read_backups(self.machine)

    async def add_foreign_files(self, *, with_mount: bool) -> None:
        """Give a blank machine the files of other software, and optionally a busy mount at each boot."""
        place_files(self.machine)
        self._has_foreign_files = True
        if with_mount:
            self.machine.on_boot.append(mount_busy_volume)
            await mount_busy_volume(self.machine)

    def changed_foreign_files(self) -> list[str]:
        """Return the foreign files that were changed, also on a disk that is gone."""
        self._read_foreign_files()
        return sorted(self._changed_foreign_files)

    def _read_foreign_files(self) -> None:
        if self.is_on and self._has_foreign_files:
            with suppress(LabError, OSError):  # it is rebooting
                self._changed_foreign_files |= changed_files(self.machine)

    async def is_erased(self) -> bool:
        """Return True if the machine has left the network, and has deleted its identity."""
        return self.machine.path(f"{_STATE}/left").exists() and not self.machine.path(f"{_STATE}/identity").exists()

    async def boot_blank(self) -> None:
        """Boot the machine with a new disk, so that programs can be installed."""
        await self.destroy()
        await self.machine.power_on()

    async def install(self, cloud_config: str, build: str = "") -> None:
        """Configure and start the agent. Only a `ServiceHost` has a build."""
        self._agent.configure(cloud_config)
        await self.power_on()

    def running_build(self) -> str:
        """Return the build of the running agent, or "" if it does not run from an archive."""
        return ""

    async def power_on(self) -> None:
        """Boot the machine, and start the agent."""
        await self.machine.power_on()
        self.is_on = True
        self.outages.end()
        self._service = asyncio.create_task(self._serve())

    async def power_off(self) -> None:
        self._read_backups()
        self._read_foreign_files()
        self.is_on = False
        self.outages.begin()
        await self._stop_serving()
        await self.machine.power_off()

    async def _stop_serving(self) -> None:
        if self._service is not None:
            self._service.cancel()
            await asyncio.wait([self._service])

    async def destroy(self) -> None:
        """Switch the machine off, and give it a blank disk."""
        await self.power_off()
        self._state.erase()
        self._has_foreign_files = False
        self.full_disks.end()
        if self._service is not None:
            self.lost_disks.append(time.time())
        self.checked_starts = 0
        self.offered.clear()
        (self.machine.directory / "disk.img").unlink(missing_ok=True)
        for part in ("disk", "overlays", "card"):
            await asyncio.to_thread(shutil.rmtree, self.machine.directory / part, ignore_errors=True)
        self.machine.machine_id = secrets.token_hex(16)
        self.machine.on_boot.clear()

    async def restart_agent(self) -> None:
        """Stop the agent as `systemctl restart` does, and wait until it has exited."""
        await self._agent.stop(signal.SIGTERM)

    async def stop_agent(self) -> None:
        """Stop an agent that is no service. Kubernetes keeps running."""
        await self._stop_serving()
        await self._agent.stop(signal.SIGTERM)

    async def stop_agent_for(self, seconds: float) -> None:
        """Stop the agent, and start it again later. Kubernetes keeps running."""
        await self.stop_agent()
        await asyncio.sleep(seconds)
        self._service = asyncio.create_task(self._serve())

    async def fill_disk(self) -> None:
        await self._state.fill()
        self.full_disks.begin()

    async def free_disk(self) -> None:
        self.full_disks.end()
        await self._state.free()

    async def get(self, *route: str) -> Any:
        """Return an answer of the agent's API, or None. This costs far less than a command."""
        try:
            return await asyncio.to_thread(ApiClient(f"unix://{self.machine.path(SOCKET)}", {}).get, *route)
        except ControlError, LabError:
            return None

    async def _serve(self) -> None:
        while True:
            command = ("kairos", self._command, "--config", self.config)
            self._agent.process = await self.machine.start(*command, env=ENVIRONMENT, log="agent")
            await self._agent.process.wait()
            await asyncio.sleep(RESTART_DELAY)


class ServiceHost(Host):
    """A machine with systemd, whose agent is a service that runs an archive. Only such an agent can be upgraded."""

    async def install(self, cloud_config: str, build: str = "") -> None:
        self._agent.configure(cloud_config)
        write_tree(self.machine.path(f"{_VERSIONS}/{build}"), build)
        self.machine.path(f"{_VERSIONS}/current").symlink_to(build)
        await self.machine.run(f"{_VERSIONS}/current/bin/kairos", "install", timeout=300)
        await self.power_on()

    def running_build(self) -> str:
        programs = (Path(line.split()[0]) for _, line in processes(self.machine) if "kairos_app.cli start" in line)
        return next((program.parent.parent.name for program in programs), "")

    async def restart_agent(self) -> None:
        await self.machine.run("systemctl", "restart", "kairos", timeout=300)

    async def stop_agent_for(self, seconds: float) -> None:
        await self.machine.run("systemctl", "stop", "kairos", timeout=300)
        await asyncio.sleep(seconds)
        await self.machine.run("systemctl", "start", "kairos", timeout=300)

    async def _serve(self) -> None:
        """Copy the journal, so that it outlives a failed run."""
        await self.machine.start("journalctl", "--follow", "--boot", "--lines=all", "--no-hostname", log="agent")
