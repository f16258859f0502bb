"""Each plugin of examples/ passes its own tests when it is installed, and its README's configuration works."""

import os
import re
import subprocess
import sysconfig
import venv
from pathlib import Path

import pytest

from kairos_testing.agents import Network
from tests.example_plugins import EXAMPLES, install_example


def environment_with(name: str, directory: Path) -> Path:
    """Create a virtual environment with this one's packages and an example. Return the directory of its programs."""
    venv.create(directory, symlinks=True)
    [site] = directory.glob("lib/python*/site-packages")
    (site / "kairos.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    install_example(name, site)
    program = directory / "bin/kairos"
    program.write_text(f"#!{directory}/bin/python\nfrom kairos_app.cli import main\nraise SystemExit(main())\n")
    program.chmod(0o755)
    return program.parent


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("name", "selection"),
    [
        pytest.param("kairos-discovery-dns", "", marks=pytest.mark.integration),
        pytest.param("kairos-net-interface", "", marks=pytest.mark.integration),
        pytest.param("kairos-engine-rke2", "conformance", marks=pytest.mark.system),
        pytest.param("kairos-engine-rke2", "not conformance", marks=[pytest.mark.system, pytest.mark.thorough]),
    ],
)
def test_an_example_passes_its_tests(name: str, selection: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", str(environment_with(name, tmp_path / "venv")), prepend=os.pathsep)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    options = ["-q", "-p", "no:cacheprovider", "-p", "pytest_asyncio.plugin", "-k", selection]
    subprocess.run(["python", "-P", "-m", "pytest", *options], cwd=EXAMPLES / name, check=True)


@pytest.mark.integration
@pytest.mark.parametrize("name", sorted(file.parent.name for file in EXAMPLES.glob("*/pyproject.toml")))
def test_the_configuration_in_the_readme_gives_a_plan(name: str, tmp_path: Path) -> None:
    [block] = re.findall(r"```yaml\np2p:\n(.*?)```", (EXAMPLES / name / "README.md").read_text(), re.DOTALL)
    config = tmp_path / "kairos.yaml"
    config.touch(0o600)
    config.write_text(Network.new(1).cloud_config() + block.replace("nebula1", "lo"))  # an interface that exists
    kairos = environment_with(name, tmp_path / "venv") / "kairos"
    assert "--node-name=" in subprocess.check_output([kairos, "plan", config], text=True)
