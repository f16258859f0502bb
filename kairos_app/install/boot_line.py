"""Finds and edits the kernel command line in a Raspberry Pi's boot partition. No I/O.

The firmware puts the first line of cmdline.txt after its own arguments, which include `cgroup_disable=memory`. The
Raspberry Pi kernel applies the arguments in order. Source: raspberrypi.com/documentation, "config.txt".
"""

import re
from collections.abc import Iterable, Mapping

WORD = "cgroup_enable=memory"

_INACTIVE = ("[none]", "[tryboot]")
"""The sections of config.txt that do not apply to an ordinary reboot."""

_MAX_CHOICES = 8
"""Values of one setting that are considered. Real files have one for each model, at most."""

_ARGUMENT = re.compile(r'(?:[^\s"]|"[^"]*")+')
_SWITCH = re.compile(r"cgroup_(enable|disable)=(?:.*,)?memory(?:,.*)?")


def possible_values(config: Iterable[str], setting: str, default: str) -> list[str]:
    """Return the values that a setting in the lines of config.txt can have. Conditions such as [pi4] may be true."""
    values = [default]
    conditions: list[str] = []
    for line in map(str.strip, config):
        if line.lower().startswith("[all]"):
            conditions = []
        elif line.startswith("["):
            conditions.append(line.lower().partition("]")[0] + "]")
        elif line.startswith(f"{setting}=") and not any(each in conditions for each in _INACTIVE):
            if not conditions:
                values.clear()
            values.append(line.partition("=")[2])
    return list(dict.fromkeys(values))[-_MAX_CHOICES:]


def is_boot_line(text: str) -> bool:
    """Return True if a file begins with a command line, unlike the note that newer systems keep in /boot."""
    return any(each.startswith("root=") for each in _arguments(text))


def file_in_use(files: Mapping[str, str], running: str) -> str | None:
    """Return the name of the only possible file, or of the only one that fits the running kernel's command line."""
    if len(files) == 1:
        return next(iter(files))
    seen = {WORD, *_arguments(running)}
    # The firmware replaces the names of serial consoles.
    fitting = [
        name
        for name, text in files.items()
        if all(each in seen or each.startswith("console=") for each in _arguments(text))
    ]
    return fitting[0] if len(fitting) == 1 else None


def enables_memory(text: str) -> bool:
    """Return True if the last argument about the memory cgroup turns it on."""
    switches = [found[1] for each in _arguments(text) if (found := _SWITCH.fullmatch(each))]
    return switches[-1:] == ["enable"]


def with_memory(text: str) -> str:
    """Add WORD after the kernel's last argument, unless it is in effect already. All other characters stay."""
    if enables_memory(text):
        return text
    end = _find_arguments(text)[-1].end()
    return f"{text[:end]} {WORD}{text[end:]}"


def _arguments(text: str) -> list[str]:
    return [found[0] for found in _find_arguments(text)]


def _find_arguments(text: str) -> list[re.Match[str]]:
    """Return the kernel's arguments in the first line. Those after `--` belong to init."""
    arguments = []
    for found in _ARGUMENT.finditer(re.split(r"[\r\n\0]", text)[0]):
        if found[0] == "--":
            break
        arguments.append(found)
    return arguments
