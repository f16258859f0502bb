"""The plugins in the examples, the manual and the templates of the releases pass their tests, unchanged."""

import re
import shlex
from pathlib import Path

import pytest

from tests.example_plugins import TEST_RUNS, environment_with, run_example_tests
from tests.released.programs import ask
from tests.released.sources import LAST_RELEASE, unpack

WRITE_PROJECT = """
import json, sys
from pathlib import Path
from kairos_app.cli import scaffold
scaffold.write_project(sys.argv[1], sys.argv[2], Path(sys.argv[3]))
print(json.dumps(scaffold.__file__))
"""


@pytest.fixture(scope="module", params=["0.8.0", pytest.param(LAST_RELEASE, marks=pytest.mark.thorough)])
def source(request, tmp_path_factory) -> Path:
    return unpack(request.param, tmp_path_factory.mktemp("source"))


def generate(source: Path, kind: str, name: str, project: Path) -> None:
    """Create a project from the release's templates, as its `kairos plugins new` does."""
    generator = ask(source, "-c", WRITE_PROJECT, kind, name, str(project))
    assert Path(generator).is_relative_to(source)


def use_released_fake_k3s(source: Path, environment: Path) -> None:
    """Run the program that stands in for RKE2 from the release. The agents, the SDK and the checks stay today's.

    The example passes --token-file to a restore. The fake of 0.8.0 accepts that, but k3s and today's fake do not.
    """
    [site] = environment.glob("lib/python*/site-packages")
    paths = [str(source), str(source / "testing")]
    line = f"import sys; sys.path[:0] = {paths!r} if sys.orig_argv[1:3] == ['-m', 'kairos_testing.k3s'] else []\n"
    (site / "released_k3s.pth").write_text(line)


@pytest.mark.timeout(400)
@pytest.mark.parametrize(("name", "selection"), TEST_RUNS)
def test_an_example_passes_its_tests(name: str, selection: str, source: Path, tmp_path: Path) -> None:
    project = source / "examples" / name
    programs = environment_with(project, tmp_path / "venv")
    use_released_fake_k3s(source, tmp_path / "venv")
    run_example_tests(project, selection, programs)


@pytest.mark.integration
@pytest.mark.parametrize(("page", "count"), [("README.md", 1), ("docs/how-to/write-a-plugin.md", 4)])
def test_the_plugin_on_a_page_passes_its_tests(page, count, source, tmp_path, run_project_tests) -> None:
    text = (source / page).read_text()
    kind, name, _ = shlex.split(re.findall(r"^kairos plugins new (.*)", text, re.MULTILINE)[0], comments=True)
    generate(source, kind, name, tmp_path)
    files = [*tmp_path.glob("*/__init__.py"), *tmp_path.glob("tests/test_*.py")]
    blocks = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    for file, block in zip(files, blocks, strict=False):  # the README has no tests, and keeps the generated one
        file.write_text(block)
    assert re.search(rf"^{count} passed", run_project_tests(tmp_path), re.MULTILINE)


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["job", "peer_service", "commands", "routes", "actions", "loss_handler"])
def test_a_generated_plugin_passes_its_tests(kind: str, source: Path, tmp_path: Path, run_project_tests) -> None:
    generate(source, kind, "hello", tmp_path)
    output = run_project_tests(tmp_path)
    assert re.search(r"^\d passed", output, re.MULTILINE), output
