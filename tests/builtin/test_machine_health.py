"""The rules of the plugin `machine_health`."""

import errno
import os
import threading

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_app.builtin.machine_health import disks, voltage
from kairos_app.builtin.machine_health.disks import HUNG_AFTER, DiskProbe
from kairos_app.builtin.machine_health.exits import AFTERMATH, Exit, ExitDetector, Reading
from kairos_app.builtin.machine_health.faults import DAY, MAX_DISKS, Incidents, findings_of
from kairos_core.interfaces import Exits

HOUR = 3600.0


def incidents(*hours):
    found = Incidents(limit=3)
    for each in hours:
        found = found.with_another(each * HOUR)
    return found


def test_three_incidents_are_a_problem_only_within_a_day():
    assert not incidents(0, 1).is_problem
    assert incidents(0, 1, 23).is_problem
    assert not incidents(0, 13, 26, 39, 52).is_problem


def test_the_problem_ends_after_a_day_without_an_incident():
    found = incidents(0, 1, 2, 20, 40)
    assert found.at(63 * HOUR).count == 5
    assert found.at(64 * HOUR) == Incidents(limit=3)
    assert found.with_another(64 * HOUR).count == 1


def test_incidents_outlive_a_reboot_and_a_clock_that_is_behind():
    entry = incidents(0, 1, 2).to_entry(1_800_000_000)
    rebooted = Incidents(limit=3).restored(entry, origin=1_800_000_000 + 10 * HOUR, now=0)
    assert (rebooted.at(15 * HOUR).is_problem, rebooted.at(16 * HOUR).is_problem) == (True, False)
    in_1970 = Incidents(limit=3).restored(entry, origin=0, now=0)
    assert (in_1970.at(DAY - 1).is_problem, in_1970.at(DAY).is_problem) == (True, False)


@pytest.mark.parametrize(
    ("details", "end"),
    [
        ({}, "4 times"),
        ({"status": 0}, "exited with code 0"),
        ({"status": -9}, "was killed by SIGKILL"),
        ({"status": -11}, "was killed by signal 11"),
        ({"status": -9, "out_of_memory": True}, "for lack of memory"),
    ],
)
def test_the_finding_names_the_cause_of_the_last_exit(details, end):
    [finding] = findings_of("pi-1", {"exits": {"count": 4, **details}})
    assert (finding.code, finding.subject, finding.verdict) == ("kubernetes-keeps-exiting", "pi-1", "note")
    assert finding.message.endswith(end)


KEYS = st.sampled_from(["disks", "exits", "undervoltage", "count", "status", "out_of_memory", "/\x1b[2J\n" * 99])
VALUES = st.recursive(
    st.none() | st.integers() | st.floats() | st.text() | st.binary(),
    lambda inner: st.lists(inner) | st.dictionaries(KEYS | st.binary(), inner),
)


@given(st.dictionaries(KEYS, VALUES))
def test_any_entry_gives_few_short_and_printable_findings(entry):
    findings = list(findings_of("pi-1", entry))
    assert len(findings) <= MAX_DISKS + 2
    assert all(each.message.isprintable() and len(each.message) < 200 for each in findings)


def reading(count, status=1, oom_kills=0, service="k3s"):
    return Reading(service=service, exits=Exits(count, status), oom_kills=oom_kills)


def exit_between(before, after):
    detector = ExitDetector()
    assert detector.observe(before, 0) is None
    return detector.observe(after, 20)


def test_only_a_higher_counter_of_the_same_service_is_an_exit():
    assert exit_between(reading(2), reading(3)) == Exit(status=1, is_out_of_memory=False)
    assert exit_between(reading(2), reading(2)) is None
    assert exit_between(reading(2), reading(0)) is None
    assert exit_between(reading(0), reading(1, service="k3s-agent")) is None


@pytest.mark.parametrize(
    ("status", "kills", "is_blamed"), [(-9, 1, True), (None, 1, True), (-9, 0, False), (1, 1, False)]
)
def test_memory_is_blamed_only_if_the_kernel_has_killed_something_meanwhile(status, kills, is_blamed):
    assert exit_between(reading(0), reading(1, status, kills)).is_out_of_memory is is_blamed


@pytest.mark.parametrize(
    ("away", "since", "status", "counts"),
    [
        ("b", 20, 1, False),
        ("b", 20, None, False),
        ("b", 20, -9, True),
        ("b", 2 * AFTERMATH, 1, True),
        ("bc", 2 * AFTERMATH, 1, False),
    ],
)
def test_the_loss_of_a_master_or_of_the_quorum_explains_an_exit_but_no_kill(away, since, status, counts):
    detector = ExitDetector()
    for now in (0, since):
        detector.note_masters(frozenset(away), 3, now)
        detector.observe(reading(0), now)
    assert (detector.observe(reading(1, status), since + 60) is not None) is counts


def test_the_alarm_is_found_by_the_name_of_its_sensor(tmp_path):
    assert voltage.find_alarm(tmp_path / "missing") is None
    for number, name in enumerate(("ina238", "rpi_volt")):
        assert voltage.find_alarm(tmp_path) is None
        (tmp_path / f"hwmon{number}").mkdir()
        (tmp_path / f"hwmon{number}/name").write_text(f"{name}\n")
    assert voltage.find_alarm(tmp_path) == tmp_path / "hwmon1/in0_lcrit_alarm"


async def test_a_healthy_or_missing_directory_has_no_fault_and_stays_unchanged(tmp_path):
    before = tmp_path.stat().st_ctime_ns
    assert await DiskProbe().check([tmp_path, tmp_path / "missing"]) == {}
    assert tmp_path.stat().st_ctime_ns == before


@pytest.mark.parametrize(
    ("number", "faults"),
    [(errno.EROFS, ["read-only"]), (errno.EIO, ["io-errors"]), (errno.ENOSPC, []), (errno.ENOTSUP, [])],
)
async def test_a_failed_disk_is_one_fault_and_a_full_one_is_none(tmp_path, monkeypatch, number, faults):
    def refuse(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "removexattr", refuse)
    (tmp_path / "data").mkdir()
    assert list((await DiskProbe().check([tmp_path, tmp_path / "data"])).values()) == faults


async def test_a_hanging_disk_is_reported_and_keeps_only_one_thread(tmp_path, monkeypatch):
    answers = threading.Event()
    calls = []
    monkeypatch.setattr(os, "removexattr", lambda *_: calls.append(answers.wait(60)))
    probe = DiskProbe()
    with monkeypatch.context() as patch:
        patch.setattr(disks, "WAIT", 0)
        found = [await probe.check([tmp_path]) for _ in range(HUNG_AFTER + 1)]
    assert [list(each.values()) for each in found] == [[]] * (HUNG_AFTER - 1) + [["hung"]] * 2
    answers.set()
    assert await probe.check([tmp_path]) == {}
    assert calls == [True]
