"""The node removal checks pass a correct fake engine and catch each injected fault."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from kairos_core.model import Role
from kairos_sdk.engine.drain import ClusterNode
from kairos_testing.expulsions import (
    check_budget,
    check_dead_node_removal,
    check_node_removal,
    check_unknown_node_removal,
)

Make = Callable[..., Any]  # a Machine of conftest.py


class FakeKubectl:
    """A fake kubectl that reports the worker as unreachable from the second request on."""

    def __init__(self, _machine: Any) -> None:
        self.asked = 0

    async def node(self, name: str) -> ClusterNode:
        self.asked += 1
        return ClusterNode(name, is_silent=self.asked > 1)


async def test_conformance_check_accepts_an_engine_that_removes_the_right_node(make: Make) -> None:
    await check_node_removal(make)


async def test_conformance_check_rejects_an_engine_that_removes_no_node(make: Make) -> None:
    with pytest.raises(AssertionError, match=r"'third'., not .'first', 'second'"):
        await check_node_removal(lambda name: make(name, "removes no node"))


async def test_conformance_check_accepts_an_engine_that_ignores_unknown_node_names(make: Make) -> None:
    await check_unknown_node_removal(make("a"))


@pytest.mark.parametrize(
    ("fault", "what"),
    [("removes no node", "must be refused where no master"), ("removes any node", "the nodes .., not")],
)
async def test_conformance_check_rejects_an_engine_that_mishandles_unknown_node_names(
    make: Make, fault: str, what: str
) -> None:
    with pytest.raises(AssertionError, match=what):
        await check_unknown_node_removal(make("a", fault))


async def test_conformance_check_accepts_an_engine_that_removes_a_dead_node(make: Make) -> None:
    await check_dead_node_removal(make, FakeKubectl)


async def test_conformance_check_rejects_an_engine_that_keeps_a_dead_node(make: Make) -> None:
    with pytest.raises(AssertionError, match="a dead node must be removed"):
        await check_dead_node_removal(lambda name: make(name, "removes no node"), FakeKubectl)


@pytest.mark.parametrize("role", [Role.WORKER, Role.HA])
async def test_conformance_check_accepts_an_engine_that_respects_a_disruption_budget(make: Make, role: Role) -> None:
    assert (await check_budget(make, role, "--budget")).name == "first"


@pytest.mark.parametrize(
    ("fault", "what"),
    [
        ("ignores the budget", "must name the cause: no error"),
        ("gives no reason", "must name the cause: second cannot be drained"),
        ("deletes all the same", "must not be removed"),
    ],
)
async def test_conformance_check_rejects_an_engine_that_mishandles_a_disruption_budget(
    make: Make, fault: str, what: str
) -> None:
    with pytest.raises(AssertionError, match=what):
        await check_budget(lambda name: make(name, fault), Role.WORKER, "--budget")
