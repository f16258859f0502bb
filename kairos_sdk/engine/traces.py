"""Finds the services, data directories and processes of a kind of Kubernetes, whatever their owner has named them.

It reads files, and starts no program. What it cannot read counts as missing.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from kairos_sdk.engine.distributions import KUBELET, Distribution
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.service.installed_files import under_root

_UNITS = (
    "etc/systemd/system",
    "run/systemd/system",
    "run/systemd/transient",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
)

_PATH = r"""[\s"'=:\\]+(/[^\s"'\\]+)"""
"""The absolute path after a flag, a variable or a key, with any quotes and line breaks in between."""

_DATA_DIRECTORY = re.compile(rf"""(?:data[-_]dir|(?<![\w-])-d){_PATH}""", re.IGNORECASE)
_CONFIG_FILE = re.compile(rf"""(?:--config|_CONFIG_FILE|(?<![\w-])-c){_PATH}""")
_VARIABLES_FILE = re.compile(r"""(?:EnvironmentFile=-?|(?:^|\s)(?:source|\.)\s+)["']?(/[^\s"';]+)""", re.MULTILINE)
_KUBECONFIG = re.compile(rf"--kubeconfig{_PATH}")


@dataclass(frozen=True, slots=True)
class FoundService:
    """A service of systemd or OpenRC. `text` is its definition with its drop-ins and variables, which hold secrets."""

    name: str
    is_enabled: bool
    text: str = field(repr=False)


def services_of(root: Path, distribution: Distribution) -> list[FoundService]:
    """Return the services that run a node of this kind, or are named as its installer names them."""
    if not distribution.subcommands:
        return []
    program = distribution.program
    subcommands = "|".join(distribution.subcommands)
    command = re.compile(rf"""^\s*(ExecStart\s*|command)=.*\b{program}[\w-]*(["'\s]|$)""", re.MULTILINE)
    found = []
    for name, definition in _definitions(root).items():
        if not name.startswith(program) and not command.search(definition):
            continue
        files = [each.replace("%N", name) for each in _VARIABLES_FILE.findall(definition)]
        text = "\n".join([definition, *(_read(under_root(root, each)) for each in (*files, f"/etc/conf.d/{name}"))])
        if re.search(rf"\b({subcommands})\b", text):
            links = (f"etc/systemd/system/*.wants/{name}.service", f"etc/runlevels/*/{name}")
            found.append(FoundService(name, any(_has_link(root, each) for each in links), text))
    return found


def data_directories(root: Path, distribution: Distribution) -> list[str]:
    """Return the default data directory, and each one that a service or a configuration file names."""
    if not distribution.subcommands:
        return list(distribution.data_directories)
    texts = [each.text for each in services_of(root, distribution)]
    named = [name for text in texts for name in _CONFIG_FILE.findall(text)]
    for name in (f"{distribution.settings}/config.yaml", *named):
        texts += map(_read, (under_root(root, name), *_children(under_root(root, f"{name}.d"))))
    return [*distribution.data_directories, *(name for text in texts for name in _DATA_DIRECTORY.findall(text))]


def find_process(root: Path, distribution: Distribution) -> str:
    """Describe a process that runs a node of this kind, or return "".

    A node in a container, as of k3d or kind, has its own network, and does not count.
    """
    own_network = _network(root / "proc/self")
    for process in _children(root / "proc"):
        if not process.name.isdecimal():
            continue
        words = read_or_empty(process / "cmdline").replace("\0", " ").split()  # k3s rewrites them as one
        if words and _runs_node(root, distribution, words) and _network(process) == own_network:
            return f"the process {process.name}"
    return ""


def _runs_node(root: Path, distribution: Distribution, words: list[str]) -> bool:
    if os.path.basename(words[0]).partition("-")[0] != distribution.program:  # also k3s-arm64
        return False
    if distribution is KUBELET:  # that of a package is started again and again before it has a cluster
        return any(os.path.exists(under_root(root, name)) for name in _KUBECONFIG.findall(" ".join(words)))
    subcommand = next((word for word in words[1:] if not word.startswith(("-", "/"))), "")
    return not distribution.subcommands or subcommand in distribution.subcommands


def _definitions(root: Path) -> dict[str, str]:
    """Return the text of each service by its name."""
    found: dict[str, str] = {}
    for name, file in _service_files(root):
        found[name] = f"{found.get(name, '')}\n{_read(file)}"
    return found


def _service_files(root: Path) -> Iterator[tuple[str, Path]]:
    for directory in dict.fromkeys(os.path.realpath(root / each) for each in _UNITS):
        for entry in _children(Path(directory)):
            if entry.name.endswith(".service"):
                yield entry.stem, entry
            elif entry.name.endswith(".service.d"):
                name = entry.name.removesuffix(".service.d")
                yield from ((name, each) for each in _children(entry) if each.suffix == ".conf")
    yield from ((entry.name, entry) for entry in _children(root / "etc/init.d"))


def _has_link(root: Path, pattern: str) -> bool:
    directories, _, name = pattern.rpartition("/")
    return any(os.path.lexists(each / name) for each in root.glob(directories))


def _read(path: Path) -> str:
    """Return a regular file's lines without its comments. A masked unit is a link to a device."""
    lines = read_or_empty(path).splitlines() if os.path.isfile(path) else []
    return "\n".join(line for line in lines if not line.lstrip().startswith("#"))


def _children(directory: Path) -> list[Path]:
    try:
        return sorted(directory.iterdir())
    except OSError:
        return []


def _network(process: Path) -> str:
    try:
        return os.readlink(process / "ns/net")
    except OSError:
        return ""
