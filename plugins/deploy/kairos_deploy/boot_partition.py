"""Reads a Raspberry Pi's boot partition, and plans the change that turns on its memory cgroup."""

from __future__ import annotations

import posixpath
from dataclasses import dataclass
from itertools import product

from kairos_deploy.boot_line import WORD, enables_memory, file_in_use, is_boot_line, possible_values, with_memory
from kairos_deploy.facts import CGROUP_OFF, Facts
from kairos_deploy.machine import STATUS_TIMEOUT, Machine
from kairos_deploy.processes import DeployError

DIRECTORIES = ("/boot/firmware", "/boot")
"""Where the partition is mounted: by Ubuntu and by Raspberry Pi OS since Bookworm, and by older releases."""

MAX_FILE = 1 << 16
"""Bytes of a file that are read. A longer one is ignored."""

MAX_INCLUDES = 16
"""Files that config.txt may include, directly or not."""

NEEDED_KB = 64
"""Room for the copy and the new file, with FAT's largest usual clusters."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BootChange:
    """The text of a machine's cmdline.txt, now and for the next boot. They are equal if only the reboot is missing."""

    path: str
    old: str
    new: str

    def __str__(self) -> str:
        if self.old == self.new:
            return f"reboot it, since {self.path} has {WORD} already"
        return f"add {WORD} to the first line of {self.path}, and reboot it"


async def plan_change(machine: Machine) -> BootChange | None:
    """Return the change for a machine without the memory cgroup; None if it does not boot as a Raspberry Pi does.

    Raises DeployError if `kairos deploy` cannot make the change.
    """
    files = await _possible_files(machine)
    if not files:
        return None
    running = machine.facts.get("command-line")
    path = file_in_use(files, running)
    if path is None:
        raise DeployError(
            f"{CGROUP_OFF} Add {WORD} to the first line of the file from which it boots ({' or '.join(files)}), and "
            "reboot it."
        )
    change = BootChange(path=path, old=files[path], new=with_memory(files[path]))
    if enables_memory(running):
        raise DeployError(f"{CGROUP_OFF} {no_effect(change, running)}")
    if machine.is_local:
        raise DeployError(f"{CGROUP_OFF} This command runs on that machine, and cannot reboot it. Please {change}.")
    if change.new != change.old:
        await _require_room(machine, path)
    return change


def no_effect(change: BootChange, running: str) -> str:
    """Explain why a kernel with the command line `running` lacks the memory cgroup, although the file turns it on."""
    if WORD not in running.split():
        return f"It has not booted from {change.path}. Add {WORD} to the command line that its boot loader uses."
    if "cgroup_disable=memory" in change.old.split():
        return f"Its kernel ignores {WORD}. Remove cgroup_disable=memory from {change.path}, and reboot it."
    return f"Its kernel ignores {WORD}. Upgrade the kernel and the firmware, and reboot it."


async def _possible_files(machine: Machine) -> dict[str, str]:
    """Return the text of each file from which the firmware may take the command line, by path."""
    for directory in DIRECTORIES:
        config = await _read_config(machine, directory)
        names = possible_values(config, "cmdline", "cmdline.txt")
        # The firmware ignores a prefix that leads to no system.
        for prefixes in (possible_values(config, "os_prefix", ""), [""]):
            paths = dict.fromkeys(_path(directory, prefix, name) for prefix, name in product(prefixes, names))
            texts = {path: await _read(machine, path) for path in paths}
            if files := {path: text for path, text in texts.items() if is_boot_line(text)}:
                return files
    return {}


def _path(directory: str, prefix: str, name: str) -> str:
    """Return the path of a file in the partition. A name that starts with a slash gets no prefix."""
    inside = name if name.startswith("/") else f"{prefix}{name}"
    return directory + posixpath.normpath(f"/{inside.lstrip('/')}")


async def _read_config(machine: Machine, directory: str) -> list[str]:
    """Return the lines of config.txt, with those of the included files in their places."""
    lines = ["include config.txt"]
    for _ in range(MAX_INCLUDES):
        index = next((index for index, line in enumerate(lines) if line.startswith("include ")), None)
        if index is None:
            break
        name = lines[index].removeprefix("include ").strip()
        lines[index : index + 1] = (await _read(machine, _path(directory, "", name))).splitlines()
    return lines


async def _read(machine: Machine, path: str) -> str:
    """Return a file's exact text, or "" if it is missing, too long, or not text."""
    report = await machine.ssh.step("read_file", path, str(MAX_FILE + 1), timeout=STATUS_TIMEOUT)
    try:
        content = bytes.fromhex(Facts(report).get("content"))
        return content.decode() if len(content) <= MAX_FILE and b"\0" not in content else ""
    except ValueError:
        return ""


async def _require_room(machine: Machine, path: str) -> None:
    directory = posixpath.dirname(path)
    facts = Facts(await machine.ssh.step("inspect_disk", directory, timeout=STATUS_TIMEOUT))
    disk = facts.disk(directory)
    if facts.all("read-only"):
        mount = disk.mount if disk else directory
        raise DeployError(
            f"{CGROUP_OFF} To turn it on, {path} must be writable. Run there as root: mount -o remount,rw {mount}"
        )
    if disk and disk.free_kb < NEEDED_KB:
        raise DeployError(f"{CGROUP_OFF} To turn it on, {path} must change, but {disk.mount} is full. Free some space.")
