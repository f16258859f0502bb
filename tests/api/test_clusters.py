"""The user's clusters, their selection, and the bridge that a command starts."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from kairos_app.api.client import ApiClient
from kairos_app.api.client_errors import AgentError
from kairos_app.api.clusters import known_clusters, new_cluster_file, remember_cluster, selected_cluster
from kairos_app.api.on_demand import ClusterBridge
from kairos_app.cli import kairos
from kairos_app.cli.bridges.idle_bridge import DELIVERY, TICK, IdleTimer, idle_limit
from kairos_app.cli.operator_key import key_files
from kairos_core.errors import ConfigError, ControlError
from kairos_testing.agents import Network


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in ("XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_RUNTIME_DIR"):
        monkeypatch.setenv(name, str(tmp_path))
    for name in ("SUDO_USER", "SUDO_UID", "KAIROS_OPERATOR_KEY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("kairos_app.api.agent_address.is_root", lambda: False)
    (tmp_path / "kairos").mkdir()
    return tmp_path / "kairos"


def add(directory: Path, *names: str) -> None:
    for name in names:
        (directory / f"{name}.yaml").write_text(Network.new(1).cloud_config())


def run(*arguments: str) -> Result:
    return CliRunner().invoke(kairos, arguments)


@pytest.mark.parametrize(
    ("names", "expected"), [((), None), (("prod",), "prod"), (("kairos", "a", "prod"), "kairos")], ids=["0", "1", "3"]
)
def test_the_default_cluster_is_kairos_yaml_or_the_only_one(directory, names, expected):
    add(directory, *names)
    assert getattr(selected_cluster(), "name", None) == expected


def test_several_clusters_without_a_default_need_a_name(directory):
    add(directory, "home", "work")
    with pytest.raises(ConfigError, match=r"several clusters: home, work\. Select one with --cluster"):
        selected_cluster()


@pytest.mark.parametrize("arguments", ["--cluster typo status", "status --cluster typo", "bridge --cluster typo"])
def test_an_unknown_cluster_is_an_error_that_lists_the_known_ones(directory, arguments):
    add(directory, "home")
    assert "unknown cluster 'typo'; this machine has: home" in run(*arguments.split()).stderr
    assert "KAIROS_CLUSTER" not in os.environ


@pytest.mark.parametrize("name", ["../x", "a b", "-x", "x" * 64])
def test_a_cluster_name_cannot_be_a_path(directory, name):
    assert "not a valid cluster name" in run("init", "--yes", f"--cluster={name}").stderr
    assert list(directory.iterdir()) == []


def test_a_name_selects_the_file_and_the_operator_key(directory, monkeypatch):
    monkeypatch.setenv("KAIROS_CLUSTER", "work")
    assert (new_cluster_file(), key_files()) == (directory / "work.yaml", [directory / "operator.key"])
    (directory / "work.key").touch()
    assert key_files() == [directory / "work.key", directory / "operator.key"]


def test_files_elsewhere_get_distinct_names_and_are_forgotten_when_deleted(directory, tmp_path):
    first, second = tmp_path / "Zoë's files", tmp_path / "other"
    for each in (first, second):
        each.mkdir()
        add(each, "kairos")
    names = [remember_cluster(each / "kairos.yaml", "edge").name for each in (first, second, first)]
    assert names == ["edge", "edge-2", "edge"]
    (first / "kairos.yaml").unlink()
    assert [each.file for each in known_clusters().values()] == [second / "kairos.yaml"]


@pytest.fixture
def no_agent(tmp_path, monkeypatch):
    monkeypatch.setattr("kairos_app.api.agent_address.DEFAULT_ENDPOINTS", (f"unix://{tmp_path}/no.sock",) * 2)
    monkeypatch.setattr("kairos_app.api.agent_address.AGENT_STATE", str(tmp_path / "no state"))
    monkeypatch.setattr("kairos_core.host.files.read_documents.__defaults__", ((), ()))


@pytest.mark.parametrize("command", ["status", "doctor"])
def test_a_new_laptop_is_told_how_to_get_a_cluster(directory, no_agent, command):
    result = run(command)
    assert result.exit_code == 1
    assert all(text in result.output for text in ("kairos deploy USER@HOST", "To connect to one", str(directory)))
    assert ".sock" not in result.output
    assert "kairos start" not in result.output


@pytest.mark.parametrize("arguments", ["status", "status --cluster edge"])
def test_a_file_that_has_moved_is_named(directory, no_agent, arguments):
    (directory / "edge.path").write_text("/media/gone/edge.yaml\n")
    assert "cannot find /media/gone/edge.yaml, the file of the cluster edge" in run(*arguments.split()).stderr
    assert [row["bridge"] for row in json.loads(run("cluster", "list", "--json").stdout)] == ["missing file"]


def test_the_list_marks_the_current_cluster_and_shows_an_invalid_file(directory):
    add(directory, "kairos")
    (directory / "broken.yaml").write_text("p2p: [")
    rows = json.loads(run("cluster", "list", "--json").stdout)
    assert [(row["name"], row["current"], row["bridge"]) for row in rows] == [
        ("broken", False, "invalid file"),
        ("kairos", True, "stopped"),
    ]


def test_the_cached_network_follows_the_file(directory):
    add(directory, "kairos")
    [cluster] = known_clusters().values()
    before = cluster.network()
    assert cluster.network() == before
    add(directory, "kairos")
    assert cluster.network() != before


def test_no_bridge_starts_if_that_is_turned_off(directory, monkeypatch):
    add(directory, "work")
    monkeypatch.setenv("KAIROS_CLUSTER", "work")
    with pytest.raises(AgentError, match="none is running"):
        ApiClient().get("status")


def test_a_failed_start_shows_the_last_line_of_the_log(directory, monkeypatch):
    add(directory, "kairos")
    monkeypatch.setenv("KAIROS_BRIDGE_IDLE", "soon")
    with pytest.raises(ControlError, match=r"did not start: .*'soon', which is not a number.* See .*bridge\.log"):
        ClusterBridge(known_clusters()["kairos"]).ensure_running()


def elapse(timer: IdleTimer, seconds: float, *, is_used: bool = False, has_contact: bool = True) -> bool:
    for _ in range(round(seconds / TICK)):
        timer.tick(is_used=is_used, has_contact=has_contact)
    return timer.is_over


def test_each_use_restarts_the_idle_time():
    timer = IdleTimer(60)
    assert not elapse(timer, 59)
    assert not elapse(timer, 3600, is_used=True)
    assert not elapse(timer, 59)
    assert elapse(timer, 1, has_contact=False)


def test_a_write_keeps_the_bridge_running_until_it_has_had_unbroken_contact():
    timer = IdleTimer(1, undelivered=DELIVERY)
    assert not elapse(timer, DELIVERY - 1)
    assert not elapse(timer, 3600, has_contact=False)
    assert not elapse(timer, DELIVERY - 1)
    assert elapse(timer, 1)


def test_a_limit_of_zero_never_stops_the_bridge():
    assert not elapse(IdleTimer(0), 3600)


def test_by_default_a_bridge_is_idle_after_ten_minutes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KAIROS_BRIDGE_IDLE", raising=False)
    timer = IdleTimer(idle_limit())
    assert not elapse(timer, 599)
    assert elapse(timer, 1)


@pytest.mark.parametrize("command", ["validate", "config", "plan"])
def test_on_a_laptop_the_commands_for_files_read_that_of_the_selected_cluster(directory, command):
    add(directory, "kairos", "work")
    for options, name in (((), "kairos"), (("--cluster", "work"), "work")):
        result = run(command, *options)
        assert result.exit_code == 0, result.output
        assert f"Using {directory / name}.yaml\n" in result.stderr


@pytest.mark.parametrize("command", ["forward", "expose"])
def test_a_manifest_gets_the_token_only_of_a_cluster_that_was_selected(directory, command):
    network = Network.new(1)
    (directory / "work.yaml").write_text(network.cloud_config())
    words = (command, "db:5432", "--name=db", "--manifest", "--image=x")
    assert "needs the network token" in run(*words).stderr
    assert network.token in run(*words, "--cluster=work").stdout
