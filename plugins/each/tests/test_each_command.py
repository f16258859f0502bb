"""What `kairos each` selects, refuses and prints before it reaches a cluster. The clusters' files are invalid."""

import json
import os
import subprocess
import sys

import pytest
from click.testing import CliRunner

from kairos_app.cli import kairos


@pytest.fixture(autouse=True)
def clusters(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.delenv("SUDO_USER", raising=False)
    (tmp_path / "kairos").mkdir()
    for name in ("shop-1", "shop-2", "shop-10", "office"):
        (tmp_path / f"kairos/{name}.yaml").write_text("p2p: [")


def run(line, answer=""):
    return CliRunner().invoke(kairos, line, input=answer, catch_exceptions=False)


@pytest.mark.parametrize(
    ("arguments", "order"),
    [
        ("", "office, shop-1, shop-2, shop-10"),
        ("shop-1", "shop-1"),
        ("shop-2 shop-?", "shop-1, shop-2"),
        ("--first shop-10 shop-*", "shop-10, shop-1, shop-2"),
    ],
)
def test_the_clusters_are_listed_in_order_before_the_question(arguments, order):
    result = run(f"each {arguments} -- status", "n\n")
    assert f"Clusters, in this order: {order}\n" in result.stderr
    assert "==>" not in result.stderr
    assert result.exit_code == 1


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("each shop-1 shpo-2", 1, "no cluster matches 'shpo-2'"),
        ("each '' -- status", 1, "no cluster matches ''"),
        ("each status", 1, "a command after --"),
        ("each --first office shop-* -- status", 1, "not among the selected clusters"),
        ("each -- restart --yes", 1, "put --yes before --"),
        ("each --first office", 2, "--first needs a command"),
        ("each --json -- status", 2, "--json is for the overview"),
        ("each --", 2, "expected the name of a command"),
        ("each -- kairos status", 2, "expected the name of a command"),
        ("each -- upgrade kubernets", 2, "Did you mean 'kubernetes'?"),
        ("each -- each", 2, "cannot run itself"),
        ("each -- status --cluster=office", 2, "omit --cluster"),
        ("each -- status --api /run/other.sock", 2, "omit --api"),
        ("each -- restart --no-wait", 2, "omit --no-wait"),
        ("each -y -- image push -", 2, "only one cluster could read a pipe"),
        ("--cluster office each -- status", 2, "omit --cluster"),
    ],
)
def test_a_mistake_gets_an_error_before_any_cluster_is_asked(line, code, message):
    result = run(line)
    assert message in result.stderr
    assert "==>" not in result.stderr
    assert result.exit_code == code


@pytest.mark.parametrize(
    ("given", "repeated"),
    [
        ("upgrade kubernetes v1.34.3", "upgrade kubernetes --yes v1.34.3"),
        ("restart -y", "restart -y"),
        ("restart -- 5m", "restart --yes -- 5m"),
        ("ledger set values motto 'a $b; c'", "ledger set values motto 'a $b; c'"),
        ("notify add https://ntfy.invalid/secret", "notify add URL"),
        ("upgrade kubernetes 1.34 --from https://me:secret@a.invalid", "upgrade kubernetes --yes 1.34 --from URL"),
    ],
)
def test_the_last_line_repeats_the_command_for_the_skipped_clusters(given, repeated):
    result = run(f"each shop-? -- {given}", "y\n")
    assert result.stderr.splitlines()[-1] == f"  kairos each shop-1 shop-2 -- {repeated}"
    assert "secret" not in result.stderr
    assert result.exit_code == 1


def test_no_other_cluster_replaces_a_first_one_that_cannot_be_reached():
    result = run("each -y --first shop-2 shop-? -- status")
    assert "==> shop-1" not in result.stderr
    assert result.stderr.endswith("kairos each --yes --first shop-2 shop-2 shop-1 -- status\n")


def test_an_invalid_file_gets_a_row_in_the_overview():
    result = run("each --json office")
    [row] = json.loads(result.stdout)
    assert (row["state"], result.exit_code) == ("error", 1)
    assert "office.yaml" in row["problems"][0]["message"]


def test_a_cluster_whose_file_is_gone_is_an_error_and_is_not_left_out(tmp_path):
    (tmp_path / "kairos/far-1.path").write_text(f"{tmp_path}/unmounted/far-1.yaml\n")
    (tmp_path / "kairos/far-2.yaml").symlink_to(tmp_path / "unmounted/far-2.yaml")
    rows = json.loads(run("each --json far-*").stdout)
    assert [(row["name"], row["state"]) for row in rows] == [("far-1", "error"), ("far-2", "error")]
    assert "unmounted/far-1.yaml" in rows[0]["problems"][0]["message"]
    result = run("each -y far-* -- status")
    assert ("skipped far-1, far-2" in result.stderr, result.exit_code) == (True, 1)


@pytest.mark.parametrize(("name", "end"), [("image.tar", " < FILE"), (os.devnull, "")])
def test_the_last_line_asks_for_the_same_input(tmp_path, name, end):
    (tmp_path / "image.tar").touch()
    command = [sys.executable, "-m", "kairos_app.cli", "each", "-y", "office", "--", "status"]
    with (tmp_path / name).open() as given:
        result = subprocess.run(command, stdin=given, capture_output=True, text=True, check=False)
    assert result.stderr.endswith(f" each --yes office -- status{end}\n")


def test_a_command_that_changes_the_laptop_keeps_its_own_question():
    assert "Command: kairos uninstall\n" in run("each -- uninstall", "n\n").stderr
