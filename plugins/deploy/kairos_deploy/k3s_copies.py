"""Copies the files of k3s to the machines' staging directories, in the background.

The laptop sends them once for each LAN and CPU architecture. The other machines form a chain, in which each passes the
bytes on while they arrive. So all copies end at about the same time. If that fails for a machine, as behind a firewall,
the laptop sends it the files.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from ipaddress import ip_address
from pathlib import Path

from kairos_deploy.archives import sha256_of
from kairos_deploy.facts import Facts
from kairos_deploy.ip_versions import Host
from kairos_deploy.machine import PARALLEL, STAGE, Machine
from kairos_deploy.own_settings import OwnSettings
from kairos_deploy.processes import ConnectionLostError, DeployError
from kairos_sdk.errors import disk_errors


@dataclass(frozen=True, slots=True)
class _Copy:
    task: asyncio.Task[None]
    is_first: bool  # of its chain


class K3sCopies:
    """The copies of one deployment. Call `close` at the end."""

    def __init__(self) -> None:
        self._copies: dict[Machine, _Copy] = {}
        self._uploads = asyncio.Semaphore(PARALLEL)
        self._hashing = asyncio.Lock()
        self._digest = cache(sha256_of)

    async def start(self, machine: Machine, paths: Sequence[Path], expected_version: str = "") -> None:
        """Begin to copy a release, whose first file is the binary. Raises DeployError.

        With `expected_version`, the copy ends with a check that this binary runs there, and has that version.
        """
        await machine.ssh.step("begin_k3s")
        neighbor = next((each for each in reversed(self._copies) if are_neighbors(each, machine)), None)
        task = asyncio.create_task(self._copy(machine, neighbor, paths, expected_version))
        self._copies[machine] = _Copy(task, is_first=neighbor is None)

    async def wait(self, machine: Machine) -> None:
        """Return when a machine has its verified copy, or needs none. Raises KairosError."""
        if machine in self._copies:
            await self._copies[machine].task

    async def wait_if_first(self, machine: Machine) -> None:
        """Like `wait`, but only for a machine that gets the files from the laptop. Its copy shows that they work."""
        if machine in self._copies and self._copies[machine].is_first:
            await self.wait(machine)

    async def close(self) -> None:
        """End the unfinished copies."""
        tasks = [each.task for each in self._copies.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _copy(self, machine: Machine, neighbor: Machine | None, paths: Sequence[Path], version: str) -> None:
        if neighbor is None or not await self._pass_on(neighbor, machine, paths):
            async with self._uploads:
                await self._upload(machine, paths)
        if version and (found := Facts(await machine.ssh.step("staged_k3s", paths[0].name)).get("k3s")) != version:
            raise DeployError(f"{paths[0]} is {f'k3s {found}' if found else 'no k3s for this machine'}, not {version}.")

    async def _upload(self, machine: Machine, paths: Sequence[Path]) -> None:
        for path in paths:
            machine.say(f"copying {path.name}")
            await machine.ssh.upload(path, f"{STAGE}/k3s/{path.name}")
            _, _, digest = await self._describe(path)
            await machine.ssh.step("verify", f"{STAGE}/k3s/{path.name}", digest)

    async def _pass_on(self, sender: Machine, receiver: Machine, paths: Sequence[Path]) -> bool:
        """Return False if the receiver has not got the files. Raises KairosError."""
        program = files(__package__).joinpath("neighbor_copy.py").read_text("utf-8")
        listed = [await self._describe(path) for path in paths]
        task: dict[str, object] = {"address": sender.ssh.server_address, "key": secrets.token_hex(), "files": listed}
        for machine in (sender, receiver):
            await machine.has_python.wait()
        receiver.say(f"copying k3s from {sender.name}")
        try:
            port = Facts(await sender.ssh.step("offer_k3s", program, json.dumps(task))).get("port")
            await receiver.ssh.step("take_k3s", program, json.dumps(task | {"port": int(port)}), timeout=None)
        except (DeployError, ValueError) as error:
            reason = "a connection was lost" if isinstance(error, ConnectionLostError) else error
            receiver.say(f"gets k3s from here, because the copy from {sender.name} has failed: {reason}")
            return False
        return True

    async def _describe(self, path: Path) -> tuple[str, int, str]:
        """Return a file's name, size and SHA-256. Raises KairosError."""
        async with self._hashing:
            with disk_errors(f"read {path}"):
                return await asyncio.to_thread(lambda: (path.name, path.stat().st_size, self._digest(path)))


def are_neighbors(one: Machine, other: Machine) -> bool:
    """Return True if two machines need the same files, and are in one LAN. Two sites may use the same addresses."""
    is_alike = one.facts.arch == other.facts.arch and _site_of(one) == _site_of(other)
    return is_alike and _is_in_lan_of(one, other) and _is_in_lan_of(other, one)


def _site_of(machine: Machine) -> str:
    return OwnSettings.parse(list(machine.facts.files.values())).site


def _is_in_lan_of(machine: Machine, other: Machine) -> bool:
    try:
        address = ip_address(machine.ssh.server_address)
    except ValueError:
        return False
    return any(address in network for network in Host.of_facts(other.name, other.facts).networks)
