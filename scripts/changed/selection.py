"""Decides which tests a changed file can affect. No I/O.

A file that no rule knows selects every test: so do the core, the test kit, the scripts and the dependencies.

A change to a plugin selects its own tests, those that use it, the checks of all plugins, and two tests of real agents.
A default plugin, such as `net_vpn`, also selects every test with real agents. A page selects the checks of the docs,
and the tests that read it.

A test uses a plugin if it names one of the plugin's commands, settings or routes. The names may also be in a helper, a
fixture or a module of the test kit that the test imports. `scripts/changed/plugins.py` lists them for each plugin, and
a test fails if a command, setting or route is missing there.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import PurePosixPath

from changed.graph import Graph, names_file
from changed.plugins import SIGNS
from changed.sources import Source, is_in_tests, is_test_file, module_name

CHECKS = (
    "tests/test_advice_paths.py",
    "tests/test_dependencies.py",
    "tests/test_docs.py",
    "tests/test_finding_codes.py",
    "tests/test_hooks.py",
    "tests/test_install_advice.py",
    "tests/test_layers.py",
    "tests/test_lean.py",
    "tests/test_linux.py",
    "tests/test_plugin_how_to.py",
    "tests/test_plugin_names.py",
    "tests/test_public_names.py",
    "tests/test_reference_docs.py",
    "tests/test_remedies.py",
    "tests/test_secrets.py",
    "tests/test_yaml_loading.py",
    "tests/cli/test_flags.py",
    "tests/cli/test_group.py",
    "tests/cli/test_options.py",
    "tests/cli/test_other_systems.py",
    "tests/cli/test_plugins_commands.py",
)
"""The tests that check the code or the commands of every plugin."""

DOCS_CHECKS = (
    "tests/test_advice_paths.py",
    "tests/test_docs.py",
    "tests/test_install_advice.py",
    "tests/test_manual.py",
    "tests/test_public_names.py",
    "tests/test_reference_docs.py",
    "tests/cli/test_flags.py",
)
"""The tests that read pages without naming each."""

CLUSTER_CHECKS = (
    "tests/system/cluster/test_cluster.py::test_a_killed_agent_restarts_with_the_same_identity_role_and_address",
    "tests/system/monitoring/test_health_summary.py::test_the_health_summary_reports_powered_off_and_unplugged_machines",
)
"""Every agent loads every plugin. In these tests, clusters form, restart, and report that they are healthy."""

AGENTS = "testing/kairos_testing/agents.py"
"""The module that starts real agents."""

USE_NO_PLUGIN = (
    AGENTS,  # it names plugins to import them early, and to turn them off
    "testing/kairos_testing/isolation.py",
    "testing/kairos_testing/k3s/",
    "testing/kairos_testing/kubernetes/distribution.py",
    "testing/kairos_testing/kubernetes/images.py",
    "testing/kairos_testing/kubernetes/kubectl.py",
    "testing/kairos_testing/kubernetes/workload.py",
    "testing/kairos_testing/lab/",
    "testing/kairos_testing/macos/",
    "testing/kairos_testing/simulator/",
    "testing/kairos_testing/supervisors.py",
    "tests/simulation/",
    "tests/testing/conftest.py",
)
"""Machines, other programs, their fakes, and simulations of the core. Their words only look like those of plugins."""


@dataclass(frozen=True, slots=True)
class Group:
    """Test files and test functions (`PATH::NAME`) that are selected for the same reason."""

    reason: str
    tests: frozenset[str]


def plugin_of(path: str) -> str | None:
    """Return the plugin whose package contains a file."""
    match path.split("/"):
        case ["plugins", plugin, package, *_] if plugin in SIGNS and package == f"kairos_{plugin}":
            return plugin
    return None


def is_page(path: str) -> bool:
    """Return True for documentation. Markdown in a package or among tests is data of the code there."""
    patterns = ("docs/*", "mkdocs.yml", "*.md")
    is_data = is_in_tests(path) or any(part.startswith("kairos_") for part in path.split("/")[:-1])
    return not is_data and any(fnmatch(path, pattern) for pattern in patterns)


def affects_everything(path: str) -> bool:
    """Return True if no rule narrows down the tests that a file can affect."""
    return not (plugin_of(path) or is_page(path) or is_in_tests(path))


def select(graph: Graph, changed: Iterable[str], *, has_deleted: bool = False) -> list[Group]:
    """Return the tests for changed files, of which none affects everything. Each test is in one group."""
    reasons: dict[str, set[str]] = {}
    for reason, units in _causes(graph, sorted(changed), has_deleted):
        reasons.setdefault(reason, set()).update(units)
    groups = []
    seen: set[str] = set()
    for reason, units in reasons.items():
        if new := graph.tests_using(units) - seen:
            groups.append(Group(reason, frozenset(new)))
            seen |= new
    return groups


def _causes(graph: Graph, changed: list[str], has_deleted: bool) -> Iterator[tuple[str, Iterable[str]]]:
    """Yield reasons, each with the units that it affects directly."""
    plugins = sorted(set(filter(None, map(plugin_of, changed))))
    for path in filter(is_in_tests, changed):
        yield "changed, or use a changed file among the tests", _users_of_test_file(graph, path)
    for plugin in plugins:
        yield from _users_of_plugin(graph, plugin)
    if plugins:
        yield "check or load every plugin", {*CHECKS, *_outside_kit(graph.units_where(_reads_every_plugin))}
        yield "check that real agents form a cluster", CLUSTER_CHECKS
    for page in filter(is_page, changed):
        yield "check the docs", {*DOCS_CHECKS, *_readers_of_page(graph, page)}
    if has_deleted:  # a page may name the file
        yield "check the docs", DOCS_CHECKS


def _users_of_plugin(graph: Graph, plugin: str) -> Iterator[tuple[str, Iterable[str]]]:
    signs = SIGNS[plugin]
    names = (f"plugins/{plugin}", f"kairos-{plugin.replace('_', '-')}")

    def is_used_by(source: Source) -> bool:
        return signs.found_in(source) or any(name in string for string in source.strings for name in names)

    users = graph.units_where(is_used_by)
    yield f"belong to {plugin}", _test_files_below(graph, f"plugins/{plugin}/tests")
    yield f"import {plugin}", graph.importers(f"kairos_{plugin}") - {AGENTS}
    yield f"name a command or setting of {plugin}", {unit for unit in users if not unit.startswith(USE_NO_PLUGIN)}
    if signs.is_default:
        yield f"start real agents, which all need {plugin}", [AGENTS]


def _reads_every_plugin(source: Source) -> bool:
    loads = any(name.endswith(".load_plugins") for name in source.imports)
    return loads or any(string.startswith("plugins/*") for string in source.strings)


def _outside_kit(units: Iterable[str]) -> set[str]:
    """Leave out the code that all system tests share. It loads the plugins only to start agents or build wheels."""
    return {unit for unit in units if is_in_tests(unit) and unit != "tests/system/conftest.py"}


def _users_of_test_file(graph: Graph, path: str) -> set[str]:
    file = PurePosixPath(path)
    if file.name in ("conftest.py", "__init__.py"):
        return _test_files_below(graph, str(file.parent)) | graph.importers(module_name(path))
    users = graph.units_where(lambda source: names_file(source, path))
    if file.suffix == ".py":
        users |= graph.importers(module_name(path))
        if users or is_test_file(path):
            return {path, *users}
    # A test may compute the name of a data file, or copy a whole directory.
    for directory in file.parents:
        if beside := {unit for unit in graph.sources if is_test_file(unit) and PurePosixPath(unit).parent == directory}:
            return users | beside
    return users


def _readers_of_page(graph: Graph, page: str) -> set[str]:
    readers = graph.units_where(lambda source: names_file(source, page))
    if page.endswith("/README.md"):  # the slow tests that name only "README.md" run the commands of the top one
        return {unit for unit in readers if not unit.startswith("tests/system/") or page in graph.sources[unit].strings}
    return readers


def _test_files_below(graph: Graph, directory: str) -> set[str]:
    return {unit for unit in graph.sources if unit.startswith(f"{directory}/") and is_test_file(unit)}
