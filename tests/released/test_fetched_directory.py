"""A directory from 0.7.0's `kairos fetch`, and the scripts that keep one current.

tests/system/deploy/test_released_state.py deploys from such a directory.
"""

# ruff: noqa: F401, F811 - fixtures

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from kairos_deploy.config_file import ConfigFile

from plugins.deploy.tests.test_fetch import NEW, OLD, home, images_in, publish_image, registry

pytestmark = pytest.mark.thorough

TODAY = str(Path(sys.executable).with_name("kairos"))


def fetch(home, program, *words):
    options = (home.stick, f"--config={home.config}", f"--release={home.release}")
    done = subprocess.run([program, "fetch", *options, *words], text=True, capture_output=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return home.check().summary()


@pytest.fixture
def release_0_7_0(program_of):
    return program_of("0.7.0")


@pytest.fixture(params=["today", "released"])
def program(request):
    return TODAY if request.param == "today" else request.getfixturevalue("release")


@pytest.mark.system
def test_today_and_the_last_release_continue_a_directory_of_0_7_0(release_0_7_0, release, home, registry):
    for tag in "123":
        publish_image(home.server, "shop", tag, "arm64")
    fetch(home, release_0_7_0, "--arch=arm64", f"--image={registry}/shop:1")
    released = fetch(home, release_0_7_0, "--k3s-version", NEW)
    assert (released.version, released.architectures, released.cluster) == (NEW, ("arm64",), None)

    home.server.asked.clear()
    assert fetch(home, TODAY).version == NEW
    assert home.server.asked == []
    assert fetch(home, TODAY, f"--image={registry}/shop:2").version == NEW

    fetch(home, release, "--k3s-version", NEW, f"--image={registry}/shop:3")
    assert images_in(home) == {"amd64": [], "arm64": ["shop:1", "shop:2", "shop:3"]}
    assert (home.stick / OLD / "k3s-arm64").exists()


@pytest.mark.integration
@pytest.mark.parametrize("makes_room", [False, True])
def test_a_repeated_command_follows_the_channel(program, release_0_7_0, home, makes_room):
    """plugins/deploy/tests/test_fetch.py has the runs that keep the version."""
    home.follow_channel(OLD)
    fetch(home, release_0_7_0, "--arch=arm64")
    if makes_room:
        shutil.rmtree(home.stick / OLD)
    home.follow_channel(NEW)
    assert fetch(home, program, "--arch=arm64").version == NEW


@pytest.mark.integration
def test_one_directory_serves_two_clusters_in_turns(program, home):
    fetch(home, program, "--arch=arm64", "--k3s-version", NEW)
    home.configure()  # with another token
    ConfigFile.read(home.config).mark_deployed()
    assert fetch(home, program).version == OLD
