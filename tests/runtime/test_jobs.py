"""The job runner reports and retries failures, and the job host validates members' data."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from kairos_app.api.metrics import scrape
from kairos_app.api.schema import status_document
from kairos_app.builtin.dashboard.overview import overview
from kairos_app.cli.diagnosis.status_text import format_verbose_status
from kairos_app.control.agent_control import AgentControl
from kairos_core import Job, JobHost, Metric, NetworkError, ProtocolError
from kairos_core.agent.agent import Node
from kairos_core.config import parse_config
from kairos_core.crypto.seal import seal_for, unseal
from kairos_core.interfaces import supervision
from kairos_core.registry.registry import load_plugins
from kairos_core.runtime import jobs
from kairos_testing.agents import Network
from kairos_testing.jobs import FakeJobHost


async def test_a_failed_job_is_reported_and_restarted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervision, "RUN_AGAIN", 0)
    failures, told = [KeyError(1), NetworkError("no way")], []

    class Failing(Job):
        async def run(self, host: JobHost) -> None:
            told.extend(runner.errors.values())
            if failures:
                raise failures.pop()

    runner = jobs.JobRunner({"a": Failing()}, FakeJobHost(tmp_path))
    await runner.run()
    assert told == ["no way", "the job a failed with KeyError(1); see the agent's log"]
    assert not runner.errors


async def test_a_job_that_fails_during_cancellation_is_not_restarted(tmp_path: Path) -> None:
    class Untidy(Job):
        async def run(self, host: JobHost) -> None:
            try:
                task.cancel()
                await asyncio.Future()
            finally:
                raise NetworkError("cannot clean up")

    task = asyncio.create_task(jobs.JobRunner({"a": Untidy()}, FakeJobHost(tmp_path)).run())
    await asyncio.wait({task})
    assert task.cancelled()


async def test_invalid_addresses_and_roles_of_other_clusters_members_are_not_shown(tmp_path: Path) -> None:
    plugins = load_plugins(["store_sqlite", "store_files"])
    config = parse_config([("test", Network.new(2).cloud_config())], plugins.sections())
    ours, theirs = (Node(config, plugins, tmp_path / name) for name in "ab")
    host, peer = jobs.NodeJobHost(ours.driver, ours.reconciler, tmp_path, bool), theirs.driver.me

    def told(bucket: str, key: str, value: object) -> tuple[object, ...]:
        theirs.driver.publish(bucket, key, value)
        ours.driver.ledger.take(theirs.driver.get(bucket, key).raw, ours.driver.clock.now())
        (member,) = host.members()
        return member.name, member.cluster, member.role, member.address

    assert told("peers", str(peer), {"name": 7, "network_id": "shop"}) == ("", "shop", None, None)
    assert told("reports", str(peer), {"role": [], "address": "fe80::1%\nbank.test"})[2:] == (None, "fe80::1")
    assert told("leases", f"10.1.0.2/{peer}", {"renewals": 0, "guest": "phone"})[3] == "fe80::1"
    assert told("leases", f"10.1.0.3/{peer}", {"renewals": 0})[3] == "10.1.0.3"
    assert host.members()[0] is host.members()[0], "the members are built again only after a change"
    ours.driver.screen.hide("test", [peer])
    assert host.members() == []


async def test_a_broken_job_does_not_hide_the_status_and_metrics_of_other_jobs(tmp_path: Path) -> None:
    class Weather(Job):
        async def run(self, host: JobHost) -> None: ...

        def facts(self) -> dict[str, str]:
            return {"weather": "sunny"}

        def metrics(self) -> list[Metric]:
            return [Metric("weather_celsius", "Temperature", 21)]

    class Broken(Weather):
        facts = metrics = None

    plugins = load_plugins(["store_sqlite", "store_files"])
    node = Node(parse_config([("test", Network.new(2).cloud_config())], plugins.sections()), plugins, tmp_path)
    node.parts.jobs.update(broken=Broken(), weather=Weather())
    node.driver.publish("peers", str(node.driver.me), {"name": "a"})
    control = AgentControl(node)
    assert control.job("weather") is node.job_host.job("weather") is node.parts.jobs["weather"]
    assert "\nweather     sunny\n" in format_verbose_status(status_document(control.status()))
    assert ["Weather", "sunny"] in overview(control)["job_facts"]
    assert b"\nkairos_weather_celsius 21.0\n" in scrape(control).body


async def test_a_sealed_secret_can_be_decrypted_only_by_its_recipient_in_the_same_context(tmp_path: Path) -> None:
    plugins = load_plugins(["store_sqlite", "store_files"])
    config = parse_config([("test", Network.new(2).cloud_config())], plugins.sections())
    ours, theirs = (Node(config, plugins, tmp_path / name).job_host for name in "ab")
    assert ours.network_secret("a") == theirs.network_secret("a") != ours.network_secret("b")
    sealed = seal_for(ours.me.peer, b"secret", b"context", bytes(range(32)))
    assert unseal(ours.identity, sealed, b"context") == b"secret"
    for host, data, context in ((theirs, sealed, b"context"), (ours, sealed, b"other"), (ours, sealed[:9], b"context")):
        with pytest.raises(ProtocolError, match="unseal"):
            unseal(host.identity, data, context)
