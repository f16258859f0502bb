"""Reads a Raspberry Pi's boot partition, and makes the change that turns on its memory cgroup."""

import hashlib
import posixpath
from dataclasses import dataclass
from itertools import product

from kairos_app.install.boot_line import WORD, enables_memory, file_in_use, is_boot_line, possible_values, with_memory
from kairos_app.install.machine_steps import RunStep, StepResult
from kairos_core.errors import KairosError

DIRECTORIES = ("/boot/firmware", "/boot")
"""Where the partition is mounted: by Ubuntu and by Raspberry Pi OS since Bookworm, and by older releases."""

MAX_FILE = 1 << 16
"""Bytes of a file that are read. A longer one is ignored."""

MAX_INCLUDES = 16
"""Files that config.txt may include, directly or not."""

NEEDED_KB = 64
"""Room for the copy and the new file, with FAT's largest usual clusters."""


class BootFileError(KairosError):
    """Kairos cannot turn on the memory cgroup. The message says what the user must do."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BootChange:
    """The text of a machine's cmdline.txt, now and for the next boot. They are equal if only the reboot is missing."""

    path: str
    old: str
    new: str

    def __str__(self) -> str:
        if self.old == self.new:
            return f"reboot the machine, since {self.path} has {WORD} already"
        return f"add {WORD} to the first line of {self.path}, and reboot"


async def plan_change(step: RunStep, booted: StepResult) -> BootChange | None:
    """Return the change for a machine that lacks the memory cgroup, and boots as a Raspberry Pi does; or else None.

    `booted` has the report of the step `inspect_boot`. Raises BootFileError, and the errors of `step`.
    """
    if booted.has("memory-cgroup") or booted.has("unmounted-cgroups"):
        return None
    files = await _possible_files(step)
    if not files:
        return None
    running = booted.get("command-line")
    path = file_in_use(files, running)
    if path is None:
        raise BootFileError(
            f"Add {WORD} to the first line of the file from which it boots ({' or '.join(files)}), and reboot it."
        )
    change = BootChange(path=path, old=files[path], new=with_memory(files[path]))
    if enables_memory(running):
        raise BootFileError(no_effect(change, running))
    if change.new != change.old:
        await _require_room(step, path)
    return change


async def write_change(step: RunStep, change: BootChange) -> str:
    """Edit the file, and return the path of its old text; "" if it needs no edit. Raises the errors of `step`."""
    if change.new == change.old:
        return ""
    digest = hashlib.sha256(change.old.encode()).hexdigest()
    return StepResult(await step("replace_boot_file", change.path, digest, change.new)).get("copy")


def no_effect(change: BootChange, running: str) -> str:
    """Explain why a kernel with the command line `running` lacks the memory cgroup, although the file turns it on."""
    if WORD not in running.split():
        return f"It has not booted from {change.path}. Add {WORD} to the command line that its boot loader uses."
    if "cgroup_disable=memory" in change.old.split():
        return f"Its kernel ignores {WORD}. Remove cgroup_disable=memory from {change.path}, and reboot it."
    return f"Its kernel ignores {WORD}. Upgrade the kernel and the firmware, and reboot it."


async def _possible_files(step: RunStep) -> dict[str, str]:
    """Return the text of each file from which the firmware may take the command line, by path."""
    for directory in DIRECTORIES:
        config = await _read_config(step, directory)
        names = possible_values(config, "cmdline", "cmdline.txt")
        # The firmware ignores a prefix that leads to no system.
        for prefixes in (possible_values(config, "os_prefix", ""), [""]):
            paths = dict.fromkeys(_path(directory, prefix, name) for prefix, name in product(prefixes, names))
            texts = {path: await _read(step, path) for path in paths}
            if files := {path: text for path, text in texts.items() if is_boot_line(text)}:
                return files
    return {}


def _path(directory: str, prefix: str, name: str) -> str:
    """Return the path of a file in the partition. A name that starts with a slash gets no prefix."""
    inside = name if name.startswith("/") else f"{prefix}{name}"
    return directory + posixpath.normpath(f"/{inside.lstrip('/')}")


async def _read_config(step: RunStep, directory: str) -> list[str]:
    """Return the lines of config.txt, with those of the included files in their places."""
    lines = ["include config.txt"]
    for _ in range(MAX_INCLUDES):
        index = next((index for index, line in enumerate(lines) if line.startswith("include ")), None)
        if index is None:
            break
        name = lines[index].removeprefix("include ").strip()
        lines[index : index + 1] = (await _read(step, _path(directory, "", name))).splitlines()
    return lines


async def _read(step: RunStep, path: str) -> str:
    """Return a file's exact text, or "" if it is missing, too long, or not text."""
    report = await step("read_file", path, str(MAX_FILE + 1))
    try:
        content = bytes.fromhex(StepResult(report).get("content"))
        return content.decode() if len(content) <= MAX_FILE and b"\0" not in content else ""
    except ValueError:
        return ""


async def _require_room(step: RunStep, path: str) -> None:
    directory = posixpath.dirname(path)
    facts = StepResult(await step("inspect_disk", directory))
    disk = facts.disk(directory)
    if facts.all("read-only"):
        mount = disk.mount if disk else directory
        raise BootFileError(f"To turn it on, {path} must be writable. Run as root: mount -o remount,rw {mount}")
    if disk and disk.free_kb < NEEDED_KB:
        raise BootFileError(f"To turn it on, {path} must change, but {disk.mount} is full. Free some space.")
