"""The dashboard and the metrics name a volume without a backup, from the master's entry in the ledger."""

import asyncio
import time
from dataclasses import replace
from functools import partial

import pytest
from kairos_volumes.cluster.health import facts_of, summarize
from kairos_volumes.job import VolumesJob
from kairos_volumes.topics import HEALTH, VOLUMES
from kairos_volumes.volume import Volume

from kairos_app.api.metrics import NodeCollector
from kairos_app.builtin.dashboard.overview import overview
from kairos_core import ClusterInfo, Finding, Member, PeerId, Severity
from kairos_testing.control import FakeControl
from kairos_testing.jobs import FakeJobHost, running


def test_a_stranded_volume_is_shown_with_the_command_that_restores_it(monkeypatch):
    volume = Volume(claim="shop/db", uid="1", name="pv-1", node="two", machines="gone", is_stranded=True)
    facts = facts_of(volume, None, None, members=(), is_enabled=True, known_for=0, unix_now=0)
    job, control = VolumesJob(), FakeControl()
    monkeypatch.setattr(job, "_health", lambda: summarize([facts]))
    monkeypatch.setattr(control, "metrics", job.metrics)
    control.change(facts=job.facts())
    control.findings = tuple(job.examine())

    shown = overview(control)
    assert ["Volumes", "0 of 1 have a recent backup; check shop/db"] in shown["job_facts"]
    step = shown["todo"][-1]
    assert step["message"].startswith("the volume shop/db is stranded")
    assert step["command"] == "kairos volume restore shop/db"

    samples = {sample.name: sample for family in NodeCollector(control).collect() for sample in family.samples}
    assert samples["kairos_volumes_without_backup"].value == 1
    assert samples["kairos_volume_problem"].labels == {"claim": "shop/db", "reason": step["message"]}


def test_the_doctor_confirms_good_backups_and_is_silent_without_volumes(monkeypatch):
    job = VolumesJob()
    assert not job.examine()
    monkeypatch.setattr(job, "_health", lambda: {"count": 2, "recent": 2, "problems": [], "more": 0})
    assert job.examine() == [Finding("volumes", Severity.OK, "2 of 2 have a recent backup")]


def test_the_doctor_does_not_confirm_backups_before_they_exist(monkeypatch):
    job = VolumesJob()
    monkeypatch.setattr(job, "_health", lambda: {"count": 2, "recent": 0, "problems": [], "more": 0})
    [finding] = job.examine()
    assert (finding.verdict, finding.message) == (Severity.NOTE, "0 of 2 have a recent backup")


def test_a_late_backup_keeps_its_code_and_subject_while_its_reason_changes(monkeypatch):
    volume = Volume(claim="shop/db", uid="1", name="pv-1", node="two", machines="peer")
    offline = facts_of(volume, None, None, members=(), is_enabled=True, known_for=999, unix_now=0)
    job = VolumesJob()
    found = []
    for facts in (offline, replace(offline, is_online=True)):
        monkeypatch.setattr(job, "_health", partial(summarize, [facts]))
        found += job.examine()
    assert {(each.code, each.subject) for each in found} == {("volume-backup-late", "shop/db")}
    assert [each.commands for each in found] == [("kairos volume restore shop/db",), ("kairos upgrade agent ARCHIVE",)]


def test_the_rows_of_the_entry_keep_their_length_and_have_their_commands_beside_them(monkeypatch):
    volume = Volume(claim="shop/db", uid="1", name="pv-1", node="two", machines="gone", is_stranded=True)
    entry = summarize([facts_of(volume, None, None, members=(), is_enabled=True, known_for=0, unix_now=0)])
    [(_, _, _, remedy)] = entry["problems"]
    assert "`kubectl annotate pv pv-1 kairos.io/machines-`." in remedy, "the reader sees where the command ends"
    job = VolumesJob()
    monkeypatch.setattr(job, "_health", lambda: entry)
    [finding] = job.examine()
    assert (finding.code, finding.subject) == ("volume-stranded", "shop/db")
    assert "kairos volume restore shop/db" in finding.commands


async def told_on_a_worker(tmp_path, fields, *, is_master_online=True):
    """Return the findings, the line of the status, and the gauge of the volumes without a backup."""
    master = Member(PeerId(b"m" * 32), "master", "kairos", alive=is_master_online)
    host = FakeJobHost(tmp_path)
    host.others = [master]
    host.cluster = ClusterInfo(id="c", generation=0, masters=frozenset({master.peer}))
    host.topics[VOLUMES] = {master.peer: {"owners": []}}
    host.topics[HEALTH] = {master.peer: {"count": 2, "recent": 2, "problems": [], "more": 0, **fields}}
    job = VolumesJob()
    async with running(job, host):
        await asyncio.sleep(0)
        gauges = {each.name: each.value for each in job.metrics()}
        return job.examine(), job.facts()["volumes"], gauges["volumes_without_backup"]


@pytest.mark.parametrize(("is_master_online", "verdict"), [(True, Severity.WRONG), (False, Severity.NOTE)])
async def test_a_report_is_not_believed_after_its_time(tmp_path, is_master_online, verdict):
    fields = {"until": int(time.time()) - 1}
    [finding], line, lacking = await told_on_a_worker(tmp_path, fields, is_master_online=is_master_online)
    assert (finding.code, finding.verdict, lacking) == ("volume-report-outdated", verdict, 2)
    assert "recent" not in line


@pytest.mark.parametrize("fields", [{"until": 1 << 34}, {}, {"until": "soon"}])
async def test_a_report_is_believed_before_its_time_and_without_one(tmp_path, fields):
    [finding], line, lacking = await told_on_a_worker(tmp_path, fields)
    assert (finding.verdict, line, lacking) == (Severity.OK, "2 of 2 have a recent backup", 0)
