import pytest

from kairos_testing.virtual import VirtualRunner


@pytest.fixture(scope="session")
def runner():
    with VirtualRunner() as runner:
        yield runner
