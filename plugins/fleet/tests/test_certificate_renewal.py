"""Certificates are renewed in time and in turns, and masters wait only for the right reasons."""

import asyncio
import time
from dataclasses import replace

import pytest
from kairos_fleet.certificates.renewal_window import DAY, examine, expiry_of
from kairos_fleet.inventory.certificate_expiry import Expiry, read_expiry
from kairos_fleet.settings import BackupSettings, FleetSettings

from kairos_core import Certificate, Certificates, EngineError, EngineState, EngineStatus, Role
from tests.virtual_clock import virtual_clock


class FakeCertificates(Certificates):
    def __init__(self, days: float, log: list[str], *, is_custom: bool = False) -> None:
        self.end, self.log, self.is_custom = time.time() + days * DAY, log, is_custom

    async def read(self):
        return [Certificate(name="admin.crt", not_before=self.end - 365 * DAY, not_after=self.end)]

    async def renew(self):
        self.log.append("begin")
        await asyncio.sleep(0.1)
        self.end = self.end if self.is_custom else time.time() + 365 * DAY
        self.log.append("end")


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    for name in (
        "turns.local_turns.POLL",
        "rollout.health.STABLE",
        "rollout.health.POLL",
        "certificates.renewal.POLL",
        "certificates.renewal.SHORTEST_PAUSE",
    ):
        monkeypatch.setattr(f"kairos_fleet.{name}", 0.01)


async def masters(network, count):
    nodes = [await network.add(f"node-{number}") for number in range(count)]
    network.topics["peers"] = {node.peer: {"kind": "node"} for node in nodes}
    for node in nodes:
        node.me = replace(node.me, role=Role.HA)
    network.elect(*nodes)
    return nodes


async def restart_with(node, certificates):
    await node.stop()
    node.engine.certificates = lambda: certificates
    await node.start()


def report(node, state):
    async def status():
        return EngineStatus(state)

    node.engine_state = state
    node.engine.status = status


def waits_for(node):
    return node.jobs["fleet"].facts().get("restart", "").partition(": ")[2]


async def take_turn(node):
    async with node.jobs["fleet"].restart_turn():
        pass


async def test_masters_renew_their_certificates_one_at_a_time(network):
    nodes, log = await masters(network, 3), []
    for node in nodes:
        await restart_with(node, FakeCertificates(20, log))
    await network.until(lambda: len(log) == 6 and "certificates" not in str(nodes[0].warnings()))
    assert log == ["begin", "end"] * 3
    assert nodes[0].jobs["fleet"].metrics()[-1].value > time.time() + 364 * DAY
    assert "renewal is automatic" in nodes[0].jobs["fleet"].facts()["certs"]


async def test_an_overdue_worker_renews_its_certificates_only_after_the_master(network, monkeypatch):
    monkeypatch.setattr("kairos_fleet.certificates.renewal.WORKER_DELAY", 0)
    (master, worker), log, release = await masters(network, 2), [], asyncio.Event()
    worker.me = replace(worker.me, role=Role.WORKER)
    network.elect(master)
    slow = FakeCertificates(20, [])
    renew = slow.renew

    async def renew_later():
        await release.wait()
        await renew()

    slow.renew = renew_later
    await restart_with(master, slow)
    await network.until(lambda: "certs" in worker.jobs["fleet"].facts())
    await restart_with(worker, FakeCertificates(20, log))
    await asyncio.sleep(0.5)
    assert log == []
    release.set()
    await network.until(lambda: log == ["begin", "end"])


async def test_a_worker_that_waits_for_its_planned_renewal_causes_only_a_note(network):
    (master, worker), log = await masters(network, 2), []
    worker.me = replace(worker.me, role=Role.WORKER)
    network.elect(master)
    await restart_with(worker, FakeCertificates(20, log))
    await network.until(lambda: "note: the Kubernetes certificates of node-1 expire on" in str(master.warnings()))


@pytest.mark.parametrize(
    ("planned", "verdict", "remedy"),
    [(0, "wrong", "not renewed"), (59 * DAY, "wrong", "not renewed"), (60 * DAY + 1800, "note", "at 00:30 UTC")],
)
def test_late_certificates_are_a_problem_unless_their_renewal_is_planned(planned, verdict, remedy):
    [finding] = examine({"node": Expiry(ends=80 * DAY, planned=planned)}, 60 * DAY)
    assert (finding.verdict, remedy in finding.remedy) == (verdict, True)


async def test_a_machine_that_refuses_certificate_renewals_only_gets_an_expiry_note(network):
    (first, second), log = await masters(network, 2), []
    second._settings = FleetSettings(refuse=("certificates",)), BackupSettings()
    await restart_with(second, FakeCertificates(70, log))
    await network.until(lambda: "note: the Kubernetes certificates of node-1 expire on" in str(first.warnings()))
    assert (log, waits_for(second)) == ([], "")


async def test_a_certificate_that_cannot_be_renewed_causes_only_one_restart(network, monkeypatch):
    monkeypatch.setattr("kairos_fleet.certificates.renewal.CHECK_INTERVAL", 0.01)
    [node], log = await masters(network, 1), []
    await restart_with(node, FakeCertificates(20, log, is_custom=True))
    await network.until(lambda: "did not replace admin.crt" in str(node.warnings()))
    await asyncio.sleep(0.2)
    assert log == ["begin", "end"]


async def test_an_interrupted_renewal_is_repeated(network):
    [node], log = await masters(network, 1), []
    certificates = FakeCertificates(20, log)
    await restart_with(node, certificates)
    await network.until(lambda: log)
    await restart_with(node, FakeCertificates(365, log))
    await network.until(lambda: log.count("begin") == 2)


async def test_expired_certificates_are_renewed_although_no_master_is_ready(network, monkeypatch):
    monkeypatch.setattr("kairos_fleet.turns.local_turns.DOWN_TIMEOUT", 0.05)
    monkeypatch.setattr("kairos_fleet.inventory.publisher.LONGEST_START", 0)
    (first, second), log = await masters(network, 2), []
    await second.stop()
    report(first, EngineState.FAILED)
    await restart_with(first, FakeCertificates(-1, log))
    await network.until(lambda: log == ["begin", "end"])


@pytest.mark.parametrize("state", [EngineState.STARTING, EngineState.FAILED])
async def test_after_a_boot_expired_certificates_are_renewed_as_soon_as_the_service_runs(network, monkeypatch, state):
    monkeypatch.setattr("kairos_fleet.certificates.renewal.SHORTEST_PAUSE", 1e9)
    [node], log, answers = await masters(network, 1), [], [EngineState.STOPPED] * 3

    async def status():
        log.append(answers.pop() if answers else EngineState.STARTING)
        return EngineStatus(log[-1])

    node.engine_state, node.engine.status = state, status
    await restart_with(node, FakeCertificates(-1, log))
    await network.until(lambda: "begin" in log)
    assert log[log.index("begin") - 1] is EngineState.STARTING


@pytest.mark.parametrize(("days_then", "expected"), [(-1, ["begin", "end"]), (365, [])])
async def test_a_renewal_waits_for_a_pending_plan_and_is_left_out_if_the_start_has_renewed(
    network, monkeypatch, days_then, expected
):
    monkeypatch.setattr("kairos_fleet.certificates.renewal.SHORTEST_PAUSE", 1e9)
    monkeypatch.setattr("kairos_fleet.job.LONGEST_WAIT", 0)
    [node] = await masters(network, 1)
    log = []
    certificates = FakeCertificates(-1, log)
    report(node, EngineState.STARTING)
    node.is_engine_pending = True
    await restart_with(node, certificates)
    await network.until(lambda: "expired on" in node.jobs["fleet"].facts().get("certs", ""))
    await asyncio.sleep(0.1)  # ten polls
    assert log == []
    certificates.end = time.time() + days_then * DAY
    node.is_engine_pending = False
    await network.until(lambda: log == expected and (log or "expire on" in node.jobs["fleet"].facts()["certs"]))
    assert log == expected


async def test_a_refused_renewal_of_expired_certificates_is_repeated_after_a_short_pause(network):
    [node], log = await masters(network, 1), []
    certificates = FakeCertificates(-1, log)

    async def refuse_once():
        del certificates.renew
        raise EngineError("the service is restarting")

    report(node, EngineState.STARTING)
    certificates.renew = refuse_once
    await restart_with(node, certificates)
    await network.until(lambda: log == ["begin", "end"])


async def test_an_offline_master_delays_certificate_renewal_until_expiry_is_near(network, monkeypatch):
    monkeypatch.setattr("kairos_fleet.certificates.renewal.PATIENCE", 0.2)
    (first, second), log = await masters(network, 2), []
    await second.stop()
    await restart_with(first, FakeCertificates(20, log))
    await network.until(lambda: waits_for(first) == "node-1 is offline")
    assert log == []
    await restart_with(first, FakeCertificates(1 / DAY, log))
    await network.until(lambda: log)


async def test_a_master_delays_its_restart_while_another_master_has_invalid_arguments(network):
    first, second = await masters(network, 2)
    second.arguments_error = "unknown flag\x1b"
    second.wake()
    await network.until(lambda: "previous ones: unknown flag?" in str(first.warnings()))
    turn = asyncio.create_task(take_turn(first))
    await network.until(lambda: waits_for(first) == "node-1 did not start with its new arguments")
    second.arguments_error = ""
    second.wake()
    await network.until(turn.done)
    assert waits_for(first) == ""


async def test_a_rollout_that_restarts_a_masters_agent_gives_kubernetes_its_turn_too(network):
    first, second = await masters(network, 2)
    turns = first.fleet.turns
    assert not await turns.restart_within_rollout()
    await second.stop()
    turn = asyncio.create_task(take_turn(first))
    await network.until(lambda: waits_for(first))
    assert await turns.restart_within_rollout()
    await turn


async def test_the_only_master_waits_just_five_seconds_for_itself_to_become_ready(network):
    with virtual_clock():
        [master] = await masters(network, 1)
        await master.stop()
        master.engine_state = EngineState.STARTING
        await master.start()
        began = time.monotonic()
        await asyncio.wait_for(take_turn(master), 30)
        assert time.monotonic() - began == pytest.approx(5, abs=0.1)
    assert waits_for(master) == ""


async def test_a_restarting_master_waits_neither_for_a_worker_nor_for_a_master_without_the_plugin(network, monkeypatch):
    first, second, worker = await masters(network, 3)
    network.elect(first, second)
    worker.arguments_error = "unknown flag"
    await second.stop()
    second.task = asyncio.create_task(asyncio.Event().wait())  # online, but without this plugin's tasks
    second.publish("fleet-rollout", None)
    second.publish("fleet-inventory", None)
    monkeypatch.setattr("kairos_fleet.turns.local_turns.INVENTORY_TIMEOUT", 0.1)
    await asyncio.wait_for(take_turn(first), 60)


def test_certificates_are_renewed_between_80_and_40_days_before_they_expire():
    year = expiry_of([Certificate(name="a", not_before=0, not_after=365 * DAY)], is_automatic=True)
    assert [365 - year.renews_at(share) / DAY for share in (0, 1)] == [80, 40]
    assert (year.is_late(334 * DAY), year.is_late(335 * DAY)) == (False, True)
    month = expiry_of([Certificate(name="a", not_before=0, not_after=30 * DAY)], is_automatic=True)
    assert month.due == 20 * DAY


@pytest.mark.parametrize(("days", "verdicts"), [(400, []), (300, ["note"]), (80, ["wrong"])])
def test_an_expiring_certificate_authority_gives_a_warning(days, verdicts):
    assert [each.verdict for each in examine({"node": Expiry(authority=days * DAY)}, 0)] == verdicts


@pytest.mark.parametrize("ends", [None, "1", -1, 1e3, 10**20, True])
def test_an_invalid_certificate_expiry_date_from_a_peer_is_ignored(ends):
    assert read_expiry({"ends": ends, "due": 1, "authority": 1}) is None


async def test_every_member_lists_the_restart_of_a_master_until_it_has_ended(network):
    first, second = await masters(network, 2)

    def listed():
        return [(each.kind, each.machines, each.state) for each in second.jobs["fleet"].activities()]

    async with first.jobs["fleet"].restart_turn():
        await network.until(lambda: listed() == [("restart", (first.peer,), "running")])
    await network.until(lambda: listed() == [])


def test_each_machine_with_late_certificates_has_its_own_finding():
    machines = {f"node-{number}": Expiry(ends=(70 + number) * DAY) for number in range(7)}
    findings = list(examine(machines, 60 * DAY))
    assert [each.subject for each in findings] == list(machines)[:5]
    assert "node-4 (and 2 more)" in findings[-1].message
