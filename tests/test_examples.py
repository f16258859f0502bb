"""Each plugin of examples/ passes its own tests when it is installed, and its README's configuration works."""

import re
import subprocess
from pathlib import Path

import pytest

from kairos_testing.agents import Network
from tests.example_plugins import EXAMPLES, TEST_RUNS, environment_with, run_example_tests


@pytest.mark.timeout(400)
@pytest.mark.parametrize(("name", "selection"), TEST_RUNS)
def test_an_example_passes_its_tests(name: str, selection: str, tmp_path: Path) -> None:
    run_example_tests(EXAMPLES / name, selection, environment_with(EXAMPLES / name, tmp_path / "venv"))


@pytest.mark.integration
@pytest.mark.parametrize("name", sorted(file.parent.name for file in EXAMPLES.glob("*/pyproject.toml")))
def test_the_configuration_in_the_readme_gives_a_plan(name: str, tmp_path: Path) -> None:
    [block] = re.findall(r"```yaml\np2p:\n(.*?)```", (EXAMPLES / name / "README.md").read_text(), re.DOTALL)
    config = tmp_path / "kairos.yaml"
    config.touch(0o600)
    config.write_text(Network.new(1).cloud_config() + block.replace("nebula1", "lo"))  # an interface that exists
    kairos = environment_with(EXAMPLES / name, tmp_path / "venv") / "kairos"
    assert "--node-name=" in subprocess.check_output([kairos, "plan", config], text=True)
