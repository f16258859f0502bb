import pytest

from tests.virtual_runs import shared_runner


@pytest.fixture(scope="session")
def runner():
    return shared_runner()
