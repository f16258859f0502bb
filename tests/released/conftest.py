from functools import cache

import pytest

from bench.idling.commits import install_commit
from tests.released.sources import COMMITS, LAST_RELEASE


@pytest.fixture(scope="session")
def program_of(tmp_path_factory):
    """Return a function that installs a release, and returns its program `kairos`."""

    @cache
    def install(version):
        return install_commit(COMMITS[version], tmp_path_factory.mktemp("release"))

    return install


@pytest.fixture(scope="session")
def release(program_of):
    """The program `kairos` of the last release."""
    return program_of(LAST_RELEASE)
