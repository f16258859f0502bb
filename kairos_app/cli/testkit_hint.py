"""Explains how to install the test kit, `kairos-testing`, which is not on any package index."""

from __future__ import annotations

import shlex
import sys
from importlib.util import find_spec

from kairos_app.install.origin import requirement_of, requirement_template
from kairos_app.install.versions import running_tree


def missing_kit() -> str:
    """Return the error message for a missing kairos-testing package, with the command that installs it."""
    if running_tree():
        return (
            "kairos demo needs kairos-testing, which is not part of a release. In a virtual environment, with the URL "
            "of Kairos' Git repository, run: pip install 'kairos-core[default,testing] @ git+URL'"
        )
    installer = [sys.executable, "-m", "pip", "install"]
    if find_spec("pip") is None:  # uv creates environments without pip; --no-sources keeps it from replacing the core
        installer = ["uv", "pip", "install", "--no-sources", "--python", sys.executable]
    action = "Run"
    requirement = requirement_of("testing")
    if requirement is None:
        action = "With the URL of Kairos' Git repository, run"
        requirement = requirement_template("testing")
    if requirement.startswith("git+"):
        requirement = f"kairos-testing @ {requirement}"
    command = shlex.join([*installer, requirement])
    return f"kairos demo needs kairos-testing, which is not installed. {action}: {command}"
