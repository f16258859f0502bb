"""A lab's laptop that runs Kairos with Windows' own CPython, under Wine. It needs root and an x86-64 Debian host.

Wine comes from Debian, Python from conda-forge, and the libraries from PyPI. They take about 1 GB in the cache. Wine
enforces no access control lists, and has no firewall.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
import subprocess
import sys
from dataclasses import dataclass
from importlib.metadata import Distribution, PackageNotFoundError, distributions, version
from importlib.util import find_spec
from pathlib import Path

from kairos_testing.debian_packages import install_packages
from kairos_testing.kubernetes import conda
from kairos_testing.kubernetes.cache import cache_directory, cached
from kairos_testing.lab import LabError, Machine, Output, Process

PYTHON = "3.15"
USER = "Zoë Smith"
TIMEOUT = 600.0

_PREFIX = "/var/lib/kairos/wine"
_HOME = f"{_PREFIX}/drive_c/users/{USER}"
_WINE = "/usr/lib/wine/wine64"
_ENVIRONMENT = {
    "USER": USER,
    "LANG": "C.UTF-8",
    "TMPDIR": "/run",
    "WINEPREFIX": _PREFIX,
    "WINEDEBUG": "-all",
    "WINEDLLOVERRIDES": "mscoree,mshtml,winedbg.exe=",  # no downloads, and no debugger that waits after a crash
    "PYTHONPATH": r"C:\kairos;C:\cache\libraries",
    "PYTHONPYCACHEPREFIX": r"C:\bytecode",
}

# Without drive Z, programs cannot find Linux's /proc. Rust's wheels need bcryptprimitives.dll, which Wine 8 lacks.
# Debian's package creates zlib1.dll only when it is configured.
_SET_UP = f"""
dpkg-deb --info "$3"/libwine_*.deb postinst | sh -s configure
mkdir -p "$WINEPREFIX" "$2"
/usr/lib/wine/wineserver64 --persistent
{_WINE} winecfg -v win10
cd "$WINEPREFIX/drive_c"
rm ../dosdevices/z:
ln -s "$1" cache; ln -s "$2" bytecode; mkdir kairos
if [ ! -e windows/system32/bcryptprimitives.dll ]; then
    echo 'EXPORTS ProcessPrng = advapi32.SystemFunction036' >prng.def
    x86_64-linux-gnu-ld -m i386pep --shared prng.def -o windows/system32/bcryptprimitives.dll
fi
"""

# Python under Wine accepts only pipes as its standard streams. A background process keeps standard error open, so a
# last line marks its end.
_RUN = f"""
run() {{ {_WINE} C:/cache/python/python.exe "$@"; code=$?; echo END-OF-STDERR >&2; return $code; }}
cd; printf %s "$STDIN" | {{ run "$@" 2>&1 >&3 3>&- | sed -u '/END-OF-STDERR$/ {{ s///; q }}' >&2; }} 3>&1 | cat
"""


@dataclass(frozen=True, slots=True)
class WindowsLaptop:
    """Runs the Kairos of this environment as a Windows user whose name has a space and is not ASCII."""

    machine: Machine

    @classmethod
    async def set_up(cls, machine: Machine) -> WindowsLaptop:
        """Install Wine, Python and Kairos on a machine, until it is switched off. Raises LabError."""
        projects = {each.name: each for each in distributions() if each.name.startswith("kairos-")}
        projects.pop("kairos-testing", None)
        cache = await asyncio.to_thread(_fetch_python, _libraries(*projects.values()))
        await install_packages(machine, "wine", ["wine64", "libwine", "binutils-x86-64-linux-gnu"])
        script = f"exec >/var/log/wine.log 2>&1; {_SET_UP}"  # Wine's servers would keep a pipe open
        arguments = str(cache), str(cache_directory() / "windows-bytecode"), str(cache_directory() / "wine")
        await machine.run("sh", "-ec", script, "-", *arguments, env=_ENVIRONMENT, timeout=TIMEOUT)
        for project in projects.values():
            _link(project, machine.path(f"{_PREFIX}/drive_c/kairos"))
        return cls(machine)

    def file(self, name: str) -> Path:
        """Return the path of a file in the user's profile, which is also the working directory."""
        return self.machine.path(f"{_HOME}/{name}")

    async def python(self, *arguments: str, check: bool = True, stdin: str = "") -> Output:
        """Run python.exe to completion. Raises LabError."""
        environment = _ENVIRONMENT | {"STDIN": stdin}
        return await self.machine.run(*_command(*arguments), env=environment, check=check, timeout=TIMEOUT)

    async def kairos(self, *arguments: str, check: bool = True, stdin: str = "") -> Output:
        """Run `kairos` to completion. Raises LabError."""
        return await self.python("-m", "kairos_app.cli", *arguments, check=check, stdin=stdin)

    async def start(self, *arguments: str) -> Process:
        """Start `kairos` in the background."""
        command = _command("-m", "kairos_app.cli", *arguments)
        return await self.machine.start(*command, env=_ENVIRONMENT, log=arguments[0])


def _command(*arguments: str) -> tuple[str, ...]:
    return ("env", f"HOME={_HOME}", "bash", "-o", "pipefail", "-c", _RUN, "-", *arguments)


def _libraries(*projects: Distribution) -> list[str]:
    """Return the projects' requirements, at the versions of this environment. pip would apply markers for Linux."""
    wanted = {"colorama"}  # click needs it on Windows
    for line in (line for project in projects for line in project.requires or ()):
        if not line.startswith("kairos-") and "extra ==" not in line:
            name = re.split(r"[^\w.-]", line)[0]
            try:
                wanted.add(f"{name}=={version(name)}")
            except PackageNotFoundError:
                wanted.add(line.partition(";")[0])
    return sorted(wanted)


def _fetch_python(libraries: list[str]) -> Path:
    def fill(directory: Path) -> None:
        conda.install_packages([f"python={PYTHON}"], directory / "python", lambda *_: None, platform="win-64")
        (directory / "python/DLLs/_wmi.pyd").unlink()  # it crashes Wine 8, and Python works without it
        options = ["--platform=win_amd64", f"--python-version={PYTHON}", "--only-binary=:all:", "--no-compile"]
        pip = [sys.executable, "-m", "pip", "install", "--quiet", f"--target={directory / 'libraries'}", *options]
        done = subprocess.run([*pip, *libraries], capture_output=True, text=True, check=False)
        if done.returncode:
            raise LabError(f"cannot download the libraries for Windows: {done.stderr}")

    return cached(f"windows-python-{hashlib.sha256(repr((PYTHON, libraries)).encode()).hexdigest()[:12]}", fill)


def _link(project: Distribution, directory: Path) -> None:
    """Make a project importable from a directory, with its entry points. The project may be installed in place."""
    stem = project.name.replace("-", "_")
    metadata = directory / f"{stem}-{project.version}.dist-info"
    metadata.mkdir()
    for name in ("METADATA", "entry_points.txt"):
        (metadata / name).write_text(project.read_text(name) or "")
    for package in (stem, "kairos_sdk", "kairos_app") if stem == "kairos_core" else (stem,):
        if (spec := find_spec(package)) and spec.origin:
            (directory / package).symlink_to(Path(spec.origin).parent)
