"""Options for all tests: few seeds and examples by default, and all of them for `./run test all`."""

from __future__ import annotations

import gc
import os
import subprocess
import uuid
from pathlib import Path

import pytest
from hypothesis import settings

from kairos_sdk.system.directories import config_directory
from kairos_testing import repeats
from kairos_testing.isolation import ISOLATED

pytest_plugins = ["changed.only", "lanes", "open_connections", "programs", "timings"]

gc.set_threshold(50_000)  # collection and simulations make millions of objects

os.environ |= ISOLATED  # before any test starts; child processes inherit it

# No deadlines: an example's duration depends more on the machine than on the code.
settings.register_profile("quick", deadline=None, max_examples=50)
settings.register_profile("thorough", deadline=None, max_examples=300)
settings.load_profile("quick")


@pytest.fixture(autouse=True)
def operator_key_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Give each test its own operator key file, so that none reads or writes the developer's."""
    file = tmp_path_factory.getbasetemp() / f"operator-{uuid.uuid4().hex}.key"
    os.environ["KAIROS_OPERATOR_KEY"] = str(file)
    return file


@pytest.fixture(scope="session")
def config_home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a replacement for ~/.config that lacks Kairos' files, but has the settings of pip, git and the like."""
    home = tmp_path_factory.mktemp("config")
    for entry in config_directory().parent.glob("*"):
        if entry.name != "kairos":
            (home / entry.name).symlink_to(entry.absolute())
    return home


@pytest.fixture(autouse=True)
def no_clusters(config_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide the developer's clusters, and start no bridge on this machine. A lab has its own environment."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(config_home))
    monkeypatch.setenv("KAIROS_AUTOSTART", "off")
    monkeypatch.delenv("KAIROS_CLUSTER", raising=False)
    monkeypatch.delenv("KAIROS_CLUSTER_CONFIG", raising=False)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options for thoroughness, simulation seeds and the notes of ./run."""
    parser.addoption("--thorough", action="store_true", help="more seeds and examples, and tests marked thorough")
    parser.addoption("--first-seed", type=int, metavar="SEED", help="first simulation seed (default: by commit)")
    parser.addoption("--note", action="append", default=[], metavar="TEXT", help="print this line in the summary")


def pytest_configure(config: pytest.Config) -> None:
    """Set the number of test examples and the first random seed, before test modules read these values.

    The pytest-xdist workers inherit the values of the main process.
    """
    if config.getoption("thorough"):
        settings.load_profile("thorough")
        os.environ[repeats.VARIABLE] = "all"
    if config.option.first_seed is None:
        config.option.first_seed = seed_of_commit(config.rootpath)


def pytest_collection_finish() -> None:
    """Exclude modules and collected tests from garbage collection, since they live until the run ends."""
    gc.freeze()


def pytest_report_header(config: pytest.Config) -> str:
    """Print the option that reproduces this run's simulations."""
    return f"simulations: --first-seed {config.getoption('first_seed')}"


@pytest.hookimpl(trylast=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Print the notes of ./run, which say what this run has left out."""
    for note in config.getoption("note"):
        terminalreporter.write_line(note)


def seed_of_commit(directory: Path) -> int:
    """Return a seed that differs for each commit, so that many commits try many seeds; 0 outside of git."""
    git = ["git", "-C", str(directory), "rev-parse", "HEAD"]
    try:
        commit = subprocess.run(git, capture_output=True, text=True, check=True).stdout
    except OSError, subprocess.CalledProcessError:
        return 0
    return int(commit[:7], 16)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect tests marked `thorough`, except in a thorough run."""
    if config.getoption("thorough"):
        return
    left_out = [item for item in items if item.get_closest_marker("thorough") is not None]
    config.hook.pytest_deselected(items=left_out)
    items[:] = [item for item in items if item.get_closest_marker("thorough") is None]
