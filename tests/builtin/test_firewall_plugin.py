"""The built-in plugin `firewall` cannot be left out, and an agent that needs it does not start without it."""

from __future__ import annotations

import asyncio
import sys
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any

import pytest

from kairos_app.builtin.firewall.job import PortFilterJob
from kairos_core import PluginError, Role
from kairos_core.agent.agent import Node
from kairos_core.config import parse_config
from kairos_core.registry import registry
from kairos_core.registry.providers import Kind, Misuse, Registrar
from kairos_sdk.firewall.port_filter import MARKER
from kairos_testing.agents import Network
from kairos_testing.jobs import FakeJobHost, check_job

JOB = "p2p.vpn.firewall"

OTHER_JOB = """
    from kairos_core import Job, hookimpl

    class Idle(Job):
        async def run(self, host): ...

    @hookimpl
    def register_job(register):
        register({name!r}, Idle, essential=True)
"""


def build(state: Path, *, is_on: bool = True, kind: str = "node", **p2p: Any) -> Node:
    """Build a node from the installed plugins, as `kairos start` does."""
    plugins = registry.load_plugins()
    config = parse_config([("test", Network.new(2).cloud_config(vpn={"firewall": is_on}, **p2p))], plugins.sections())
    return Node(config, plugins.without_disabled(config), state, kind)


def refusal(state: Path) -> str:
    with pytest.raises(PluginError, match=r"p2p\.vpn\.firewall is on, but .* Kubernetes' ports would be open") as error:
        build(state)
    return str(error.value)


@pytest.fixture
def without_entry_point(monkeypatch: pytest.MonkeyPatch) -> None:
    def others(group: str) -> list[Any]:
        return [point for point in entry_points(group=group) if point.name != "firewall"]

    monkeypatch.setattr(registry, "entry_points", others)


@pytest.mark.parametrize("is_on", [True, False])  # if it is off, the job removes the rules of an earlier run
@pytest.mark.parametrize(
    "plugins",
    [{"jobs": []}, {"jobs": ["names"]}, {"jobs": [JOB]}, {"disabled": ["firewall"]}, {"disabled": ["Kairos_Core"]}],
    ids=str,
)
def test_no_setting_leaves_out_the_job(tmp_path: Path, plugins: dict[str, list[str]], is_on: bool) -> None:
    node = build(tmp_path, is_on=is_on, plugins=plugins)
    assert isinstance(node.parts.jobs[JOB], PortFilterJob)
    assert node.parts.chosen["job"].count(JOB) == 1
    assert node.job_host.wants_firewall is is_on


def test_disabling_the_distribution_disables_only_the_other_built_in_plugins(tmp_path: Path) -> None:
    records = build(tmp_path, plugins={"disabled": ["kairos-core"]}).plugins.records
    (kept,) = (each for each in records if each.distribution == "kairos-core" and each.state != "disabled")
    assert (kept.plugin, kept.reason) == ("firewall", "essential, so p2p.plugins.disabled does not apply")


@pytest.mark.usefixtures("without_entry_point")
def test_the_agent_refuses_to_start_without_the_entry_point_only_if_the_firewall_is_on(tmp_path: Path) -> None:
    assert "the built-in plugin 'firewall' is not installed" in refusal(tmp_path / "on")
    assert JOB not in build(tmp_path / "off", is_on=False).parts.jobs
    assert JOB not in build(tmp_path / "bridge", kind="operator").parts.jobs


def test_the_agent_refuses_to_start_if_the_plugin_fails_to_load(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(sys.modules, "kairos_app.builtin.firewall")
    monkeypatch.setitem(sys.modules, "kairos_app.builtin.firewall.job", None)
    assert "has the state failed: ModuleNotFoundError" in refusal(tmp_path)


def test_a_plugin_with_the_same_job_does_not_replace_the_firewall(tmp_path: Path, install: Any) -> None:
    install("acme-wall", OTHER_JOB.format(name=JOB))
    assert isinstance(build(tmp_path / "a").parts.jobs[JOB], PortFilterJob)
    assert isinstance(build(tmp_path / "b", plugins={"disabled": ["acme-wall"]}).parts.jobs[JOB], PortFilterJob)


@pytest.mark.usefixtures("without_entry_point")
def test_another_plugin_cannot_stand_in_for_the_missing_one(tmp_path: Path, install: Any) -> None:
    install("acme-wall", OTHER_JOB.format(name=JOB))
    assert "is not installed" in refusal(tmp_path)


def test_any_plugin_can_have_an_essential_job_which_a_bridge_may_leave_out(tmp_path: Path, install: Any) -> None:
    install("acme-wall", OTHER_JOB.format(name="firewall"))
    plugins = {"jobs": [], "disabled": ["acme-wall"]}
    assert set(build(tmp_path / "agent", plugins=plugins).parts.jobs) == {"firewall", JOB}
    assert build(tmp_path / "bridge", kind="operator", plugins=plugins).parts.jobs == {}


def test_only_a_job_can_be_essential() -> None:
    with pytest.raises(Misuse, match="only a job can be essential"):
        Registrar("acme", "1").for_kind(Kind.NETWORK)("acme", int, essential=True)


async def test_the_closed_ports_cover_every_possible_role_and_one_that_is_set_manually(tmp_path: Path) -> None:
    ports = await build(tmp_path / "any").job_host.closed_ports()
    assert (ports.interface, ports.endpoints) == ("kairos0", ())
    assert {"6443/tcp", "10250/tcp"} <= set(ports.inbound.ports)
    worker = build(tmp_path / "worker", role="worker").job_host
    assert "6443/tcp" not in (await worker.closed_ports()).inbound.ports
    assert "6443/tcp" in (await asyncio.to_thread(worker.preview_ports, Role.MASTER)).inbound.ports


async def test_without_an_engine_the_job_leaves_the_rules_alone(tmp_path: Path) -> None:
    (tmp_path / MARKER).touch()
    await PortFilterJob().run(FakeJobHost(tmp_path))
    assert (tmp_path / MARKER).exists()
    await check_job(PortFilterJob)
