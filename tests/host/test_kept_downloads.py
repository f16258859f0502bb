"""The directories in which commands keep their unfinished downloads."""

import os
from contextlib import suppress

import pytest

from kairos_sdk.host.kept_downloads import MAX_KEPT, download_directory


@pytest.fixture(autouse=True)
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))


def interrupted(subject):
    with suppress(KeyboardInterrupt), download_directory(subject) as directory:
        (directory / "part").touch()
        raise KeyboardInterrupt
    return directory


def test_a_download_stays_until_its_command_succeeds():
    os.utime(interrupted("a"), (0, 0))
    with download_directory("a") as directory:
        assert (directory / "part").exists()
    assert not directory.exists()


def test_only_a_few_recent_downloads_and_the_running_ones_stay():
    old = interrupted("old")
    os.utime(old, (0, 0))
    with download_directory("running") as running:
        assert not old.exists()
        os.utime(running, (0, 0))
        others = [interrupted(str(number)) for number in range(10)]
        assert running.exists()
    assert sum(each.exists() for each in others) == MAX_KEPT + 1


def test_two_commands_never_share_a_directory():
    with download_directory("a") as first:
        assert interrupted("a") != first
        assert first.exists()
