"""`./run test` has one system test of each capability: the one that names it in the marker `smoke`."""

import ast
import re
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]

PLUGINS = {path.parent.name for path in ROOT.glob("plugins/*/pyproject.toml")}
BUILT_IN_PLUGINS = {path.parent.name for path in ROOT.glob("kairos_app/builtin/*/__init__.py")}
OTHER_CAPABILITIES = {
    "bridge",
    "doctor",
    "election",
    "guests",
    "node removal",
    "outside copy",
    "rollouts",
    "secret rotation",
    "third-party plugins",
}
"""Those of the core, and those that the smoke test of their plugin does not reach."""


@dataclass(frozen=True)
class SmokeTest:
    name: str
    capabilities: list[str]
    markers: set[str]


@pytest.fixture(scope="module")
def smoke_tests() -> list[SmokeTest]:
    """Read the markers from the source, because the workers for unit tests do not get the system tests."""
    found = []
    for path in (*ROOT.glob("tests/**/test_*.py"), *ROOT.glob("plugins/*/tests/**/test_*.py")):
        text = path.read_text()
        if "\n@pytest.mark.smoke" not in text:
            continue
        body = ast.parse(text).body
        assignments = [node for node in body if isinstance(node, ast.Assign)]
        of_module = [node.value for node in assignments if ast.unparse(node.targets[0]) == "pytestmark"]
        for node in body:
            marks = "\n".join(map(ast.unparse, [*of_module, *getattr(node, "decorator_list", ())]))
            if smoke := re.search(r"mark\.smoke\((.*)\)", marks):
                of_all_cases = re.sub(r"mark\.parametrize.*", "", marks)
                markers = set(re.findall(r"mark\.(\w+)", of_all_cases))
                found.append(SmokeTest(node.name, ast.literal_eval(f"[{smoke[1]}]"), markers))
    return found


def test_each_capability_has_exactly_one_smoke_test(smoke_tests: list[SmokeTest]) -> None:
    tested = Counter(capability for test in smoke_tests for capability in test.capabilities)
    assert tested == dict.fromkeys(PLUGINS | BUILT_IN_PLUGINS | OTHER_CAPABILITIES, 1)


def test_each_smoke_test_is_a_system_test_that_runs_by_default(smoke_tests: list[SmokeTest]) -> None:
    assert [test.name for test in smoke_tests if test.markers & {"system", "thorough", "vm"} != {"system"}] == []


def test_exactly_one_smoke_test_starts_a_real_kubernetes(smoke_tests: list[SmokeTest]) -> None:
    assert sum("kubernetes" in test.markers for test in smoke_tests) == 1
