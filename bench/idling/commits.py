"""Installs another commit of this repository, to compare it with the working tree."""

from __future__ import annotations

import compileall
import subprocess
import sys
import sysconfig
import venv
import zipfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
BUILD = "import sys; from hatchling.build import build_wheel; build_wheel(sys.argv[1])"


def install_commit(commit: str, directory: Path) -> str:
    """Install a commit of this repository with this environment's libraries, and return its `kairos` executable."""
    source = directory / "source"
    wheels = directory / "wheels"
    home = directory / "venv"
    source.mkdir()
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "-x", "-C", source], input=archive, check=True)
    for project in (source, *source.glob("plugins/*/")):
        subprocess.run([sys.executable, "-c", BUILD, wheels], cwd=project, check=True)
    venv.create(home, symlinks=True)
    (site,) = home.glob("lib/python*/site-packages")
    for wheel in wheels.iterdir():
        with zipfile.ZipFile(wheel) as files:
            files.extractall(site)
    for library in Path(sysconfig.get_path("purelib")).iterdir():
        if "kairos" not in library.name.lower() and library.suffix != ".pth":
            (site / library.name).symlink_to(library)
    # Otherwise the agent would compile its modules, which costs memory and writes to the disk.
    for package in site.glob("kairos_*/"):
        if package.name != "kairos_testing":
            compileall.compile_dir(package, quiet=1)
    program = home / "bin/kairos"
    program.write_text(f"#!{home}/bin/python\nfrom kairos_core.cli import main\nmain()\n")
    program.chmod(0o755)
    return str(program)
