"""All distributions have one version, and a build records its commit."""

from __future__ import annotations

import json
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from click.testing import CliRunner
from packaging.requirements import Requirement

from kairos_app.cli import kairos
from kairos_core.version import __version__

ROOT = Path(__file__).parents[2]


def git(clone: Path, *arguments: str) -> str:
    command = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", *arguments]
    return subprocess.run(command, cwd=clone, check=True, capture_output=True, text=True).stdout.strip()


@pytest.mark.parametrize("project", [*sorted(ROOT.glob("plugins/*/")), ROOT / "testing"], ids=lambda path: path.name)
def test_every_python_package_has_the_same_version_as_kairos_core(project: Path) -> None:
    declared = tomllib.loads((project / "pyproject.toml").read_text())["project"]
    assert declared["version"] == __version__
    (core,) = (each for each in map(Requirement, declared["dependencies"]) if each.name == "kairos-core")
    assert str(core.specifier) == f"=={__version__}", "it uses internal names, which any release may change"


def test_the_changelog_starts_with_the_current_version() -> None:
    titles = [each.partition("\n")[0] for each in (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1:]]
    assert titles[0] == __version__ or titles[:2] == ["Unreleased", __version__]


def test_the_version_command_prints_the_commit_of_the_clone() -> None:
    shown = json.loads(CliRunner().invoke(kairos, ["version", "--json"]).output)
    assert shown["commit"].removesuffix("-dirty") == git(ROOT, "rev-parse", "--short=12", "HEAD")


@pytest.mark.parametrize("suffix", ["", "-dirty"])
def test_an_installed_wheel_knows_its_commit(tmp_path: Path, suffix: str) -> None:
    clone, site = tmp_path / "clone", tmp_path / "site"
    (clone / "kairos_core").mkdir(parents=True)
    for name in ("pyproject.toml", "hatch_build.py", "README.md", "LICENSE", "kairos_core/version.py"):
        (clone / name).write_bytes((ROOT / name).read_bytes())
    for arguments in (["init"], ["add", "."], ["commit", "-m", "First"]):
        git(clone, *arguments)
    if suffix:
        (clone / "README.md").write_text("edited")
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel"], cwd=clone, check=True)
    (path,) = clone.glob("dist/*.whl")
    with zipfile.ZipFile(path) as wheel:
        wheel.extractall(site)
        assert (
            f"{__version__.rpartition('.')[0]}; extra == 'default'"
            in wheel.read(f"kairos_core-{__version__}.dist-info/METADATA").decode()
        ), "the extra `default` must ask for plugins of this version"
    command = [sys.executable, "-S", "-c", "from kairos_core.version import commit; print(commit())"]
    assert (
        subprocess.check_output(command, cwd=site, text=True).strip() == git(clone, "rev-parse", "HEAD")[:12] + suffix
    )
