"""The changes in "Before you upgrade" that need no cluster: what each stops, and the nearest script that was right.

The right scripts also run on the last release, which shows that they were right.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from kairos_app.cli.operator_key import format_phrase
from kairos_testing.agents import Network

pytestmark = pytest.mark.integration

TODAY = str(Path(sys.executable).with_name("kairos"))
PHRASE = format_phrase(bytes(range(32)))
BUNDLE = "--os-bundle=registry.example/kairos-bundle:1"


class Laptop:
    def __init__(self, program, home):
        self.program = program
        self.home = home
        self.clusters = home / "kairos"
        self.clusters.mkdir()

    def add_cluster(self, name, more=""):
        file = self.clusters / f"{name}.yaml"
        file.write_text(f"#cloud-config\np2p:\n  network_token: {Network.new(1).token}\n{more}")
        file.chmod(0o600)
        return file

    def run(self, *words, code=0, **variables):
        places = dict.fromkeys(("HOME", "XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_RUNTIME_DIR"), str(self.home))
        environment = os.environ | places | {"KAIROS_K3S_CHANNEL_URL": "http://127.0.0.1:9"} | variables
        environment.pop("SUDO_USER", None)
        done = subprocess.run(
            [self.program, *words],
            cwd=self.home,
            env=environment,
            input="",
            text=True,
            capture_output=True,
            check=False,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done


@pytest.fixture
def today(tmp_path):
    return Laptop(TODAY, tmp_path)


@pytest.fixture(params=["today", pytest.param("released", marks=pytest.mark.thorough)])
def laptop(request, tmp_path):
    return Laptop(TODAY if request.param == "today" else request.getfixturevalue("release"), tmp_path)


def test_a_damaged_recovery_phrase_is_neither_printed_nor_taken_for_a_file(today):
    done = today.run("operator", "create", code=1, KAIROS_OPERATOR_KEY=PHRASE.replace(" ", "-")[:-3])
    assert PHRASE[:4] not in done.stdout + done.stderr
    assert list(today.home.iterdir()) == [today.clusters]


@pytest.mark.parametrize(
    "name",
    ["{home}/all keys for the home lab cluster/operator.key", "operator-key-of-the-production-cluster-in-berlin"],
)
def test_a_new_key_goes_into_a_file_whose_name_looks_like_a_phrase(laptop, name):
    file = name.format(home=laptop.home)
    laptop.run("operator", "create", KAIROS_OPERATOR_KEY=file)
    assert (laptop.home / file).is_file()


def add_moved_cluster(laptop):
    (laptop.clusters / "far.path").write_text(f"{laptop.home}/unmounted/far.yaml\n")


def test_each_does_not_leave_out_a_cluster_whose_file_is_missing(today):
    add_moved_cluster(today)
    [row] = json.loads(today.run("each", "--json", code=1).stdout)
    assert (row["name"], row["state"]) == ("far", "error")


def test_each_ignores_a_missing_file_of_a_cluster_that_is_not_selected(laptop):
    add_moved_cluster(laptop)
    laptop.add_cluster("shop-1")
    done = laptop.run("each", "--yes", "shop-*", "--", "status", code=1)  # its machines do not exist
    assert "shop-1" in done.stderr
    assert "far" not in done.stderr.replace(str(laptop.home), "")


def validate_database(laptop, url, code=0):
    file = laptop.add_cluster("kairos", f"  auto: {{ha: {{external_db: '{url}'}}}}\n")
    return json.loads(laptop.run("validate", file, "--json", code=code).stdout)


def test_a_password_that_cuts_the_databases_url_is_an_error(today):
    result = validate_database(today, "postgres://k3s:winter#rose@db.example/k3s", code=1)
    assert "percent-encoded" in str(result["errors"])
    assert "winter" not in str(result)


@pytest.mark.parametrize(
    "url", ["postgres://k3s:winter%23rose%2F@db.example/k3s", "mysql://k3s:winter#rose/@tcp(db.example:3306)/k3s"]
)
def test_a_password_that_the_driver_accepts_gets_no_warning(laptop, url):
    assert "external_db" not in str(validate_database(laptop, url)["warnings"])


def test_the_os_bundle_keeps_the_spelling_of_a_value(today):
    today.add_cluster("kairos", "users: [{name: ana, groups: [admin], passwd: 012345}]\n")
    assert "passwd: 012345\n" in today.run("init", BUNDLE).stdout


def test_the_os_bundle_keeps_the_meaning_of_modes_booleans_and_quoted_numbers(laptop):
    more = """\
users: [{name: ana, groups: [admin], passwd: "012345"}]
install: {auto: yes}
stages: {boot: [{files: [{path: /etc/motd, permissions: 0644}]}]}
"""
    laptop.add_cluster("kairos", more)
    printed = yaml.safe_load(laptop.run("init", BUNDLE).stdout)
    assert yaml.safe_load(more).items() <= printed.items()
