"""The rules by which `./run test changed` selects tests (scripts/changed)."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from changed.__main__ import read_graph
from changed.graph import KIT_COMMANDS, Graph
from changed.only import is_selected
from changed.plugins import SIGNS
from changed.selection import AGENTS, CHECKS, CLUSTER_CHECKS, DOCS_CHECKS, USE_NO_PLUGIN, affects_everything, select
from changed.sources import Source, read_sources

from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import load_plugins

ROOT = Path(__file__).parents[1]
FLEET = "plugins/fleet/kairos_fleet/job.py"
TEST = "tests/system/test_a.py"


def selected(files: dict[str, str], *changed: str, has_deleted: bool = False) -> set[str]:
    """Return the names of the test functions that run, in a repository with these files."""
    sources = {unit: source for path, text in files.items() for unit, source in read_sources(path, text).items()}
    return {unit.partition("::")[2] for unit in functions(Graph(sources), *changed, has_deleted=has_deleted)}


def functions(graph: Graph, *changed: str, has_deleted: bool = False) -> set[str]:
    tests = {test for group in select(graph, changed, has_deleted=has_deleted) for test in group.tests}
    return {unit for unit in graph.sources if "::" in unit and is_selected(unit, tests)}


@pytest.mark.parametrize(
    "path",
    [
        "kairos_core/model.py",
        "kairos_sdk/text.py",
        "kairos_app/cli/templates/README.md",
        "testing/kairos_testing/agents.py",
        "conftest.py",
        "constraints.txt",
        "run",
        "scripts/lanes.py",
        "plugins/fleet/pyproject.toml",
        "plugins/new/kairos_new/__init__.py",
        "something/unknown.bin",
    ],
)
def test_the_core_the_tools_and_unknown_files_select_everything(path: str) -> None:
    assert affects_everything(path)


@pytest.mark.parametrize("path", [FLEET, TEST, "plugins/fleet/README.md", "CHANGELOG.md", "docs/picture.png"])
def test_plugins_tests_and_pages_select_less(path: str) -> None:
    assert not affects_everything(path)


def test_a_plugin_selects_its_own_tests_the_checks_and_the_smoke_test() -> None:
    smoke_file, _, smoke = CLUSTER_CHECKS[0].partition("::")
    files = {
        "plugins/fleet/tests/deep/test_a.py": "def test_own(): pass",
        "plugins/names/tests/test_a.py": "def test_other_plugin(): pass",
        CHECKS[0]: "def test_check(): pass",
        "tests/test_b.py": "def test_loads(): from kairos_core.registry.registry import load_plugins",
        "tests/test_c.py": "def test_reads(): ROOT.glob('plugins/*/pyproject.toml')",
        smoke_file: f"def {smoke}(): pass\ndef test_beside_it(): pass",
    }
    assert selected(files, FLEET) == {"test_own", "test_check", "test_loads", "test_reads", smoke}


@pytest.mark.parametrize(
    "line",
    [
        "import kairos_fleet",
        "from kairos_fleet.deleted import name",
        "run(python, '-m', 'kairos_fleet.agent')",
        "machine.run('kairos', 'restart', 'agent')",
        "sh('cd; kairos upgrade agent')",
        "operator.say(f'apply {file}')",
        "runner.invoke(kairos, ['cluster', 'grow'])",
        "launch(machines, network, backup={'keep': 1})",
        "write('p2p: {fleet: {}}')",
        "fetch('/api/v1/inventory')",
        "pip('install', 'kairos-fleet')",
    ],
)
def test_a_test_that_uses_a_plugin_is_selected_without_its_neighbours(line: str) -> None:
    assert selected({TEST: f"def test_uses(): {line}\ndef test_other(): pass"}, FLEET) == {"test_uses"}


@pytest.mark.parametrize(
    "line",
    [
        "'Run kairos restart.'",
        "pass  # kairos restart",
        "machine.run('systemctl', 'restart', 'kairos')",
        "kubectl('apply', '-f', file)",
        "assert status['logs'] == status.get('logs') == 'fleeting'",
        "import kairos_fleeting",
    ],
)
def test_words_that_only_look_like_a_plugins_select_nothing(line: str) -> None:
    assert selected({TEST: f"def test_other(): {line}"}, FLEET) == set()


def test_a_plugin_is_used_through_helpers_fixtures_scripts_and_the_test_kit() -> None:
    use = "def use(): run('kairos', 'restart')"
    files = {
        "testing/kairos_testing/kit/__init__.py": "from .steps import use\nfrom kairos_testing.kit.plain import idle",
        "testing/kairos_testing/kit/steps.py": use,
        "testing/kairos_testing/kit/plain.py": "def idle(): pass",
        "tests/system/helper.py": "from kairos_testing.kit import use",
        "tests/system/script.py": use,
        "tests/system/below/conftest.py": use,
        "tests/system/below/deep/test_a.py": "def test_fixture(): pass",
        "tests/system/test_b.py": "from tests.system import helper\ndef test_helper(): pass",
        "tests/system/test_c.py": f"{use}\ndef test_same_file(): pass",
        "tests/system/test_d.py": "def test_script(): run(HERE / 'script.py')",
        "testing/kairos_testing/demo/command.py": use,
        "testing/kairos_testing/tool/__main__.py": use,
        "tests/test_f.py": "def test_demo(): run('kairos', 'demo')\ndef test_main(): run('-m', 'kairos_testing.tool')",
        "tests/system/test_e.py": "from kairos_testing.kit import idle\ndef test_other_export(): pass",
    }
    expected = {"test_fixture", "test_helper", "test_same_file", "test_script", "test_demo", "test_main"}
    assert selected(files, FLEET) == expected


def test_only_a_default_plugin_selects_every_test_with_real_agents() -> None:
    files = {
        AGENTS: "LATE = ['kairos_fleet.routes']",
        TEST: "from kairos_testing.agents import launch\ndef test_agents(): pass",
        "tests/test_b.py": "def test_unit(): pass",
    }
    assert selected(files, FLEET) == set()
    assert selected(files, "plugins/transport_tls/kairos_transport_tls/stream.py") == {"test_agents"}


PAGES = {
    DOCS_CHECKS[0]: "def test_docs(): pass",
    TEST: "def test_top(): read('README.md')\ndef test_page(): read(DOCS / 'how-to/backup.md')",
    "plugins/fleet/tests/test_a.py": "def test_plugin(): read(HERE / 'README.md')\ndef test_code(): pass",
}


@pytest.mark.parametrize(
    ("page", "readers"),
    [
        ("CHANGELOG.md", set()),
        ("docs/how-to/backup.md", {"test_page"}),
        ("plugins/fleet/README.md", {"test_plugin"}),
        ("README.md", {"test_top", "test_plugin"}),
    ],
)
def test_a_page_selects_the_checks_of_the_docs_and_its_readers(page: str, readers: set[str]) -> None:
    assert selected(PAGES, page) == {"test_docs", *readers}


HELPERS = {
    DOCS_CHECKS[0]: "def test_docs(): pass",
    "tests/a/low.py": "",
    "tests/a/high.py": "from tests.a.low import name\nimport tests.a.deleted",
    "tests/a/test_one.py": "def test_one(): pass",
    "tests/a/deep/test_two.py": "from tests.a.test_one import name\ndef test_two(): pass",
    "tests/b/test_three.py": "from tests.a.high import name\ndef test_three(): pass",
    "tests/c/test_four.py": "def test_four(): read('golden/unit.txt')",
}


@pytest.mark.parametrize(
    ("path", "tests"),
    [
        ("tests/b/test_three.py", {"test_three"}),
        ("tests/a/test_one.py", {"test_one", "test_two"}),
        ("tests/a/low.py", {"test_three"}),
        ("tests/a/conftest.py", {"test_one", "test_two"}),
        ("tests/a/golden/unit.txt", {"test_one", "test_two", "test_four"}),
        ("tests/b/project/module.py", {"test_three"}),
    ],
)
def test_a_file_among_the_tests_selects_the_tests_that_use_it(path: str, tests: set[str]) -> None:
    assert selected(HELPERS, path) == tests


def test_a_deleted_file_selects_its_importers_and_the_checks_of_the_docs() -> None:
    assert selected(HELPERS, "tests/a/deleted.py", "tests/a/test_gone.py", has_deleted=True) == {
        "test_three",
        "test_docs",
    }


@pytest.fixture(scope="module")
def repository() -> Graph:
    return read_graph(ROOT)


def test_the_tests_and_files_that_the_rules_name_exist(repository: Graph) -> None:
    assert {*CHECKS, *DOCS_CHECKS, *CLUSTER_CHECKS, *KIT_COMMANDS.values()} - repository.sources.keys() == set()
    assert [path for path in USE_NO_PLUGIN if not (ROOT / path).exists()] == []


@pytest.mark.parametrize(
    ("plugin", "used_by", "not_used_by"),
    [
        ("fleet", "tests/system/cluster/test_whole_life.py", "tests/system/cluster/test_partition.py"),
        ("volumes", "tests/system/volumes/test_volumes.py", "tests/system/rollouts/test_rollouts.py"),
        ("deploy", "tests/system/deploy/test_deploy.py", "tests/system/volumes/test_volumes.py"),
        ("engine_kubeadm", "tests/system/deploy/test_deploy.py", "tests/system/cluster/test_partition.py"),
        ("engine_k3s", "tests/system/cluster/test_partition.py", "tests/simulation/test_scenarios.py"),
    ],
)
def test_the_selection_in_this_repository(repository: Graph, plugin: str, used_by: str, not_used_by: str) -> None:
    files = {test.partition("::")[0] for test in functions(repository, f"plugins/{plugin}/kairos_{plugin}/new.py")}
    assert used_by in files
    assert not_used_by in repository.sources.keys() - files


def test_every_plugin_has_signs() -> None:
    assert sorted(SIGNS) == sorted(project.parent.name for project in ROOT.glob("plugins/*/pyproject.toml"))


@pytest.mark.parametrize("plugin", SIGNS)
def test_the_signs_of_a_plugin_cover_its_commands_settings_and_routes(plugin: str) -> None:
    registry = load_plugins()
    distribution = f"kairos-{plugin.replace('_', '-')}"
    offers = [each for kind in Kind for each in registry.offers(kind).values() if each.distribution == distribution]
    assert offers
    names = [offer.name for offer in offers if offer.kind is Kind.COMMANDS]
    commands = {name.removeprefix("cluster.") for name in names if name.startswith("cluster.") or "." not in name}
    assert commands - set(SIGNS[plugin].commands.split()) == set(), "add them to scripts/changed/plugins.py"

    sections = {section for offer in offers for section in offer.sections} - {"p2p", "p2p.vpn"}  # these are shared
    code = "".join(file.read_text() for file in ROOT.glob(f"plugins/{plugin}/kairos_*/routes.py"))
    routes = re.findall(r'"(/api/v1/[\w-]+)', code)
    missing = [name for name in (*sections, *routes) if not SIGNS[plugin].found_in(Source(strings={name}))]
    assert missing == [], "add them to scripts/changed/plugins.py"
