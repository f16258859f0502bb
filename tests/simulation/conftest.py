"""Splits the scenarios' seeds into batches that run in parallel."""

from __future__ import annotations

import pytest

PART = 10
"""Seeds per test. Larger batches leave a CPU idle at the end, and each test must finish within its timeout."""

QUICK, THOROUGH = 10, 200
"""Seeds of each scenario, in `./run test rest` and in `./run test all`."""


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrize tests that use `commit_seeds` with batches of seeds, named by their first and last seed."""
    if "commit_seeds" not in metafunc.fixturenames:
        return
    first = metafunc.config.getoption("first_seed")
    end = first + (THOROUGH if metafunc.config.getoption("thorough") else QUICK)
    parts = [range(seed, seed + PART) for seed in range(first, end, PART)]
    metafunc.parametrize("commit_seeds", parts, ids=[f"seeds {part[0]} to {part[-1]}" for part in parts])
