"""Explains how to install the test kit, `kairos-testing`, which is not on any package index."""

from __future__ import annotations

import json
import shlex
import sys
from importlib.metadata import distributions
from importlib.util import find_spec

from kairos_app.install.versions import running_tree


def missing_kit(needed_by: str) -> str:
    """Return the error message for a missing kairos-testing package, with the command that installs it."""
    if running_tree():
        return f"{needed_by} needs kairos-testing, which is not part of a release. In a clone, use: ./run demo"
    installer = [sys.executable, "-m", "pip", "install"]
    if find_spec("pip") is None:  # uv creates environments without pip; --no-sources keeps it from replacing the core
        installer = ["uv", "pip", "install", "--no-sources", "--python", sys.executable]
    if source := _git_source():
        action = "Run"
        requirement = f"kairos-testing @ {source}#subdirectory=testing"
    else:
        action = "In a clone of this version of Kairos, run"
        requirement = "./testing"
    return (
        f"{needed_by} needs kairos-testing, which is not installed. {action}: {shlex.join([*installer, requirement])}"
    )


def _git_source() -> str | None:
    """Return the git URL and commit from which kairos-core was installed, or None. The URL has no secrets (PEP 610)."""
    for core in distributions(name="kairos-core"):
        match json.loads(core.read_text("direct_url.json") or "{}"):
            case {"url": url, "vcs_info": {"vcs": "git", "commit_id": commit}}:
                return f"git+{url}@{commit}"
    return None
