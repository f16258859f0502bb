"""Servers of the fake k3s, which are killed after each test."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kairos_testing.k3s import install_fake_k3s
from tests.testing.k3s.process.node import Node


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Callable[[str], Node]]:
    made: list[Node] = []

    def node(name: str) -> Node:
        root = tmp_path / name
        install_fake_k3s(root / "bin", root)
        made.append(Node(name, root))
        return made[-1]

    yield node
    for each in made:
        each.kill()


@pytest.fixture
def server(make: Callable[[str], Node]) -> Node:
    first = make("first")
    first.start("server", "--cluster-init", "--tls-san=extra.example", K3S_TOKEN="secret-token")
    first.wait("k3s is up and running")
    return first


@pytest.fixture
def second(server: Node, make: Callable[[str], Node]) -> Node:
    joining = make("second")
    joining.start("server", K3S_URL=server.url, K3S_TOKEN=server.token)
    joining.wait("k3s is up and running")
    return joining
