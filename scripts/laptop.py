"""Runs `kairos` from this clone on macOS and Windows, where ./run cannot: python3 scripts/laptop.py deploy HOST...

It first installs Kairos and its plugins into a virtual environment, without the development tools. macOS comes with
Python 3.9, so this file must start there.
"""

import hashlib
import os
import shutil
import signal
import subprocess
import sys
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
VENV = Path(os.environ.get("KAIROS_VENV") or ROOT / ".venv").absolute()
PROGRAMS = VENV / ("Scripts" if os.name == "nt" else "bin")
CONSTRAINTS = os.environ.get("KAIROS_CONSTRAINTS") or "constraints.txt"
OLDEST = (3, 15)


def install() -> None:
    """Create or update the environment, unless it was made from the same project files."""
    projects = [ROOT / "pyproject.toml", *sorted(ROOT.glob("plugins/*/pyproject.toml"))]
    wanted = hashlib.sha256(b"".join(file.read_bytes() for file in (*projects, ROOT / CONSTRAINTS))).hexdigest()
    stamp = VENV / ".laptop-stamp"
    if stamp.exists() and stamp.read_text() == wanted:
        return
    if sys.version_info < OLDEST:
        sys.exit(f"run: Kairos needs Python 3.15 or later, not {sys.version.split()[0]}. Set PYTHON=/path/to/python")
    print(f"run: installing Kairos and its plugins in {VENV}", file=sys.stderr)
    venv.create(VENV, with_pip=True, symlinks=os.name != "nt")
    pip = [str(PROGRAMS / "python"), "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    editable = (f"--editable={file.parent}" for file in projects)
    if subprocess.call([*pip, "--constraint", CONSTRAINTS, *editable], cwd=ROOT, stdout=sys.stderr):
        sys.exit("run: could not install the Python packages. See the messages above.")
    stamp.write_text(wanted)


def main() -> None:
    install()
    command = [shutil.which("kairos", path=PROGRAMS) or sys.exit(f"run: {VENV} is damaged. Delete it."), *sys.argv[1:]]
    if os.name != "nt":
        os.execv(command[0], command)
    signal.signal(signal.SIGINT, lambda *_: None)  # Windows has no exec, and sends Ctrl-C to both processes
    sys.exit(subprocess.call(command))


if __name__ == "__main__":
    main()
