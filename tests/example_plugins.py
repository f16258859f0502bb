"""Installs the plugins of examples/ for one test. They are not in the .venv, where every agent would load them."""

import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

EXAMPLES = Path(__file__).parents[1] / "examples"


def install_example(name: str, *directories: Path) -> None:
    """Build an example's wheel, and unpack it into directories that are on a Python's path."""
    with tempfile.TemporaryDirectory() as output:
        build = [sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={output}"]
        subprocess.run(build, cwd=EXAMPLES / name, check=True)
        [wheel] = Path(output).glob("*.whl")
        with zipfile.ZipFile(wheel) as files:
            for directory in directories:
                files.extractall(directory)
