from collections.abc import Iterator
from pathlib import Path

import pytest

from kairos_testing.served import ServedNode, served_node


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[ServedNode]:
    with served_node(tmp_path) as node:
        yield node
