import pytest

from bench.idling.commits import install_commit
from tests.released.sources import COMMITS


@pytest.fixture(scope="session")
def release(tmp_path_factory):
    """The program `kairos` of 0.6.0."""
    return install_commit(COMMITS["0.6.0"], tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="session")
def release_0_7_0(tmp_path_factory):
    """The program `kairos` of 0.7.0."""
    return install_commit(COMMITS["0.7.0"], tmp_path_factory.mktemp("release"))
