"""How a deployment ends when the agents report that Kubernetes does not start."""

from __future__ import annotations

import json
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from kairos_deploy import readiness
from kairos_deploy.bridge import Bridge
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.machine import AgentStatus, Machine
from kairos_deploy.processes import DeployError
from kairos_deploy.ssh import Connection

from kairos_testing.agents import Network
from kairos_testing.lab import Lab
from tests.virtual_runs import run


class Reporting(Machine):
    """A machine whose agent always reports the same status."""

    def __init__(self, name: str, **status: str) -> None:
        super().__init__(Connection(name, Path(name)), 6)
        self.status = AgentStatus(peer=name, **status)

    async def refresh_status(self) -> None:
        pass


@pytest.fixture(autouse=True)
def no_patience(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("POLL", "FAILED_FOR", "MEETING_TIME", "LOST_FOR"):
        monkeypatch.setattr(readiness, name, 0.001)


@pytest.fixture
def bridge(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Bridge:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    config = ConfigFile.parse(tmp_path / "kairos/kairos.yaml", Network.new(3).cloud_config())
    config.save()
    return Bridge(config)


async def test_deploy_stops_waiting_and_prints_the_sanitized_error_if_a_master_fails(
    bridge: Bridge,
    capsys: pytest.CaptureFixture[str],
) -> None:
    master = Reporting("master", role="master", phase="failed", message="no \x1b[2Jdisk", cluster_id="one")
    worker = Reporting("worker", role="worker", phase="waiting", cluster_id="one")
    with pytest.raises(DeployError) as caught:
        await readiness.wait_until_ready([master, worker], bridge, timeout=3600)
    assert str(caught.value).splitlines()[1:] == [
        r"  master: failed: no \x1b[2Jdisk. For details: ssh master /opt/kairos/current/bin/kairos doctor"
    ]
    assert capsys.readouterr().out.splitlines() == [r"master  failed: no \x1b[2Jdisk", "worker  waiting"]


async def test_deploy_fails_if_a_new_cluster_has_too_few_machines(bridge: Bridge) -> None:
    with pytest.raises(DeployError, match="a new cluster needs 2 machines"):
        await readiness.wait_for_other_machines([Reporting("alone", phase="discovering")], 2)
    await readiness.wait_for_other_machines([Reporting("added", cluster_id="one")], 2)


@pytest.mark.parametrize(
    ("status", "message"),
    [
        ({"cluster_id": "one", "name": "new", "lost_masters": ("new",)}, "was reinstalled.* restore"),
        ({"cluster_id": "one", "name": "new", "lost_masters": ("old",)}, "needs its master old.* restore"),
        ({"cluster_id": "one", "has_master": False}, "master does not answer.* restore"),
        ({"nodes": 1}, "found no other machine.* port 7373"),
    ],
    ids=range(4),
)
async def test_deploy_stops_when_waiting_cannot_help(bridge: Bridge, status: dict, message: str) -> None:
    machine = Reporting("new")
    machine.status = AgentStatus(peer="new", phase="waiting", **status)
    with pytest.raises(DeployError, match=message):
        await readiness.wait_until_ready([machine], bridge, timeout=3600)


async def test_a_machine_that_is_alone_names_the_port_before_deploy_gives_up(
    bridge: Bridge,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(readiness, "FAILED_FOR", 45.0)
    monkeypatch.setattr(readiness, "time", SimpleNamespace(monotonic=iter([0, 0, 10, 20, 25, 26]).__next__))
    machine, alone = Reporting("new"), AgentStatus(peer="new", phase="discovering", nodes=1)
    polls = iter([*[alone] * 4, AgentStatus(peer="new", engine="ready", cluster_id="one")])

    async def refresh() -> None:
        machine.status = next(polls)

    machine.refresh_status, bridge.get = refresh, AsyncMock(return_value={})
    await readiness.wait_until_ready([machine], bridge, timeout=3600)
    assert capsys.readouterr().out.count("Allow TCP and UDP port 7373") == 1


async def test_a_machine_without_progress_is_shown_again_with_its_own_finding(
    bridge: Bridge,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr("kairos_app.cli.progress.REMINDER", 0)
    machine = Reporting("slow", phase="starting", message="pulling", cluster_id="one", problem="no VPN peer answers")
    polls = iter([machine.status, machine.status, AgentStatus(peer="slow", engine="ready", cluster_id="one")])

    async def refresh() -> None:
        machine.status = next(polls)

    machine.refresh_status = refresh
    await readiness.wait_until_ready([machine], bridge, timeout=3600)
    assert "starting: pulling (no VPN peer answers) (" in capsys.readouterr().out


async def seconds_until_deploy_gives_up(_lab: Lab, bridge: Bridge) -> list[float]:
    failed = Reporting("master", role="master", phase="failed", cluster_id="one")
    orphan = Reporting("worker")
    orphan.status = AgentStatus(peer="worker", role="worker", phase="waiting", cluster_id="one", lost_masters=("old",))
    seconds = []
    for waiting in (
        readiness.wait_until_ready([failed], bridge, timeout=3600),
        readiness.wait_until_ready([orphan], bridge, timeout=3600),
        readiness.wait_for_other_machines([Reporting("alone", phase="discovering")], 2),
    ):
        began = time.monotonic()
        with pytest.raises(DeployError):
            await waiting
        seconds.append(time.monotonic() - began)
    return seconds


@pytest.mark.simulation
def test_deploy_waits_45_seconds_for_a_failed_machine_and_30_for_a_missing_one(bridge: Bridge) -> None:
    assert run(seconds_until_deploy_gives_up, bridge).result == pytest.approx([45, 30, 30], abs=4)


class Scripted(Reporting):
    """A master whose agent reports `script(seconds since the first request)`, as a phase and a message."""

    def __init__(self, script) -> None:
        super().__init__("master")
        self.script, self.began = script, None

    async def refresh_status(self) -> None:
        self.began = self.began or time.monotonic()
        phase, message = self.script(time.monotonic() - self.began)
        self.status = AgentStatus("master", "master", phase, phase, message, "one")


def failing_download(seconds):
    return ("starting", "downloading k3s") if seconds % 16 < 6 else ("failed", "cannot download k3s")


def download_that_gets_further(seconds):
    if seconds > 300:
        return "ready", ""
    return ("starting", f"downloading k3s: {seconds // 16} MB") if seconds % 16 < 6 else ("failed", "connection reset")


def slow_start_with_two_exits(seconds):
    if seconds > 300:
        return "ready", ""
    return ("failed", "k3s has ended") if 100 < seconds % 120 < 105 else ("starting", "k3s is starting")


def start_with_errors(seconds):
    if seconds > 170:
        return "ready", ""
    if seconds < 50:
        return "starting", f"k3s is starting; k3s says: {'forbidden' if seconds < 20 else '503'}"
    return "starting", "k3s is joining the cluster; k3s says: no route to host"


async def follow(_lab: Lab, bridge: Bridge, script) -> tuple[str, float, list[tuple[float, str]]]:
    """Return deploy's error, the seconds that it has waited, and its lines with their times."""
    began = time.monotonic()
    machine, lines, error = Scripted(script), [], ""
    machine.say = lambda text: lines.append((time.monotonic() - began, str(text)))
    try:
        await readiness.wait_until_ready([machine], bridge, timeout=900)
    except DeployError as failure:
        error = str(failure)
    return error, time.monotonic() - began, lines


@pytest.mark.simulation
def test_the_retries_of_a_failing_download_do_not_extend_the_wait(bridge: Bridge) -> None:
    error, seconds, _ = run(follow, bridge, failing_download).result
    assert "cannot download k3s" in error
    assert 45 < seconds < 65


@pytest.mark.simulation
@pytest.mark.parametrize("script", [download_that_gets_further, slow_start_with_two_exits])
def test_a_slow_machine_may_fail_on_its_way(bridge: Bridge, script) -> None:
    assert run(follow, bridge, script).result[0] == ""


@pytest.mark.simulation
def test_errors_from_the_log_of_k3s_are_shown_only_when_a_start_stalls(bridge: Bridge) -> None:
    error, _, lines = run(follow, bridge, start_with_errors).result
    seconds, first_quote = next(each for each in lines if "k3s says" in each[1])
    assert (error, lines[0][1]) == ("", "starting: k3s is starting")
    assert first_quote.endswith("no route to host")
    assert seconds == pytest.approx(50 + 60, abs=4)


def test_a_machine_without_a_pod_network_is_deployed_without_a_warning() -> None:
    me = {"peer": "a", "role": "master", "engine": "ready", "message": "", "lacks_pod_network": True}
    verdict = {"verdict": "wrong", "code": "pod-network-missing", "message": "no pod network", "remedy": ""}
    document = {"me": me, "verdict": verdict, "phase": "ready", "cluster_id": "c", "machines": []}
    status = AgentStatus.parse(json.dumps(document))
    assert (status.is_ready, status.problem, str(status)) == (True, "", "joined, without a pod network (master)")


class RestartingMaster:
    """A bridge and its commands, in a cluster whose master passes through these states. None means offline."""

    api = "unix:///run/api.sock"

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *states: str | None) -> None:
        self.states = list(states)
        self.replace = AsyncMock()
        monkeypatch.setattr(readiness, "run", self.dry_run)
        monkeypatch.setattr(readiness, "follow_kairos", self.replace)
        monkeypatch.setattr(readiness, "_shared_name", AsyncMock(return_value="node-3"))

    async def status(self) -> dict[str, object]:
        state = self.states.pop(0) if self.states[1:] else self.states[0]
        return {"machines": [{"peer": "1", "name": "node-1", "role": "master", "alive": bool(state), "engine": state}]}

    async def dry_run(self, command: object) -> SimpleNamespace:
        code = int(self.states[0] != "ready")
        return SimpleNamespace(code=code, stdout='{"state": "present"}', stderr="", reason="no master is ready")

    def shell_command(self, arguments: str) -> str:
        return f"kairos {arguments}"


async def test_a_replacement_waits_for_a_master_that_is_briefly_not_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = RestartingMaster(monkeypatch, *["starting"] * 5, "ready")
    assert await readiness.replace_namesakes([Reporting("node-3")], cluster, yes=True, timeout=60) == []
    cluster.replace.assert_awaited_once()


async def test_a_master_that_stays_unready_fails_the_replacement(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = RestartingMaster(monkeypatch, "starting")
    with pytest.raises(DeployError, match="run: kairos node replace node-3"):
        await readiness.replace_namesakes([Reporting("node-3")], cluster, yes=True, timeout=0.05)


async def test_a_replacement_is_postponed_while_no_master_is_online(monkeypatch: pytest.MonkeyPatch) -> None:
    machines = [Reporting("node-3")]
    cluster = RestartingMaster(monkeypatch, None)
    assert await readiness.replace_namesakes(machines, cluster, yes=True, timeout=60) == machines
    cluster.replace.assert_not_awaited()


async def test_a_starting_machine_is_followed_through_the_bridge_but_confirms_that_it_is_ready(bridge: Bridge) -> None:
    machine = Reporting("one", phase="starting", engine="starting", cluster_id="ours")
    rows = [{"state": "starting", "engine": "starting"}] * 3 + [{"state": "ready", "engine": "ready"}]
    known = {"peer": "one", "alive": True, "message": ""}
    bridge.status = AsyncMock(side_effect=[{"cluster_id": "ours", "machines": [known | row]} for row in rows])
    bridge.get = AsyncMock(return_value={})
    asked_at = []

    async def refresh() -> None:
        asked_at.append(bridge.status.await_count)
        machine.status = AgentStatus(peer="one", engine="ready", cluster_id="ours")

    machine.refresh_status = refresh
    await readiness.wait_until_ready([machine], bridge, timeout=3600)
    assert asked_at == [4]
