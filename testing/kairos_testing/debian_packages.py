"""Debian packages on single lab machines. They are unpacked into the cache, and nothing is installed on the host."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from kairos_testing.kubernetes.cache import cached
from kairos_testing.lab import Machine

_MOUNT = """
mkdir /run/usr /run/usr-work
mount -t overlay -o "lowerdir=$1/usr:/usr,upperdir=/run/usr,workdir=/run/usr-work" overlay /usr
[ ! -d "$1/etc" ] || cp -a "$1/etc/." /etc
"""


async def install_packages(machine: Machine, name: str, packages: Sequence[str]) -> None:
    """Make packages available on one machine, until it is switched off. `name` is their entry in the cache."""
    tree = await asyncio.to_thread(cached, name, partial(_unpack, packages))
    await machine.run("sh", "-ec", _MOUNT, "-", str(tree))
    machine.extend_path("/usr/sbin", "/usr/bin")  # a test's PATH may lack them


def _unpack(packages: Sequence[str], directory: Path) -> None:
    def run(*command: str) -> str:
        return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=True).stdout

    apt = ["apt-get", "--quiet"]
    install = ("install", "--simulate", "--reinstall", "--no-install-recommends", *packages)
    try:
        listed = run(*apt, *install)
        run(*apt, "download", *re.findall(r"^Inst (\S+)", listed, re.MULTILINE))
    except subprocess.CalledProcessError:  # the host's package lists are missing or outdated: use private ones
        (directory / "lists/partial").mkdir(parents=True)
        apt += ["-o", f"Dir::State::Lists={directory}/lists", "-o", f"Dir::Cache={directory}"]
        run(*apt, "update")
        run(*apt, "download", *re.findall(r"^Inst (\S+)", run(*apt, *install), re.MULTILINE))
    for package in directory.glob("*.deb"):
        run("dpkg-deb", "--extract", str(package), ".")
    for name in ("lib", "sbin", "bin"):  # on the host, these are links into /usr
        if (directory / name).is_dir():
            shutil.copytree(directory / name, directory / "usr" / name, symlinks=True, dirs_exist_ok=True)
