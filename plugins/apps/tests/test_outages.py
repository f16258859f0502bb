"""Which broken applications a master names in the ledger, and how rarely it rewrites that entry."""

import json

import pytest
from kairos_apps.job import AppsJob
from kairos_apps.listing import HEALTH, MAX_OUTAGES, outages_in
from kairos_apps.outages import GRACE, RECOVERY, REWORD, Outages
from kairos_apps.report import MAX_TEXT, Report, State

from kairos_core import ClusterInfo, Member, PeerId
from kairos_testing.jobs import FakeJobHost


def play(*steps, entry=None):
    """Play (time, state, reason) for one host, and return (time, what is named) for each write."""
    outages = Outages(entry, 0)
    pending = list(steps)
    writes = []
    while pending or outages.deadline is not None:
        now = min(each for each in (outages.deadline, pending[0][0] if pending else None) if each is not None)
        now = max(now, 0)
        if pending and pending[0][0] == now:
            _, state, *reason = pending.pop(0)
            outages.observe("shop", state and Report(host="shop", state=State(state), reason="".join(reason)), now)
        outages.update(now)
        if outages.entry != entry:
            entry = outages.entry
            writes.append((now, " ".join(f"{each.state} {each.reason}".strip() for each in outages_in(entry or {}))))
    return writes


def test_a_normal_rollout_writes_nothing():
    assert play((0, "ready"), (10, "down"), (12, "starting"), (100, "ready"), (200, "degraded"), (210, "ready")) == []


def test_an_outage_is_written_once_and_withdrawn_once():
    assert play((0, "down"), (100, "ready")) == [(GRACE, "down"), (100 + RECOVERY, "")]


@pytest.mark.parametrize(("remedy", "is_over"), [("kairos status", False), ("", True)])
def test_an_outage_outlasts_a_doubt_unless_the_application_can_never_be_checked(remedy, is_over):
    outages = Outages(None, 0)
    outages.observe("shop", Report(host="shop", state=State.DOWN), 0)
    outages.update(GRACE)
    outages.observe("shop", Report(host="shop", state=State.UNKNOWN, reason="its node is silent", remedy=remedy), 100)
    outages.update(200)
    named = [each.reason for each in outages_in(outages.entry or {})]
    assert named == ([] if is_over else ["no recovery was seen: its node is silent"])


def test_a_crashing_pod_stays_named_while_it_restarts():
    steps = [(0, "down"), (10, "ready"), (11, "starting"), (12, "down"), (40, "ready"), (41, "starting"), (60, "down")]
    assert play(*steps) == [(GRACE, "down")]


def test_an_outage_outlasts_a_restart_of_the_agent_until_the_application_is_ready():
    entry = {"hosts": [["shop", "down", "", ""]], "down": 1, "degraded": 0}
    assert play((0, "starting"), (120, "down"), (200, "ready"), entry=entry) == [(200 + RECOVERY, "")]


def test_a_new_reason_waits_but_a_new_state_does_not():
    steps = [(0, "down", "a"), (GRACE + 1, "down", "b"), (GRACE + 2, "down", "c"), (GRACE + REWORD + 1, "degraded")]
    assert play(*steps) == [(GRACE, "down a"), (GRACE + REWORD, "down c"), (GRACE + REWORD + 1, "degraded")]


def test_a_deleted_application_is_withdrawn_at_once():
    assert play((0, "down"), (50, None)) == [(GRACE, "down"), (50, "")]


def test_a_restarted_agent_keeps_what_is_still_true():
    entry = {"hosts": [["shop", "down", "", ""]], "down": 1, "degraded": 0}
    assert play((0, "down"), entry=entry) == []
    assert play((0, "ready"), entry=entry) == [(0, "")]


async def test_one_namespace_with_many_outages_hides_no_other_and_the_entry_stays_small(tmp_path):
    outages = Outages(None, 0)
    text = "語" * MAX_TEXT
    for host, namespace in [*((f"a{n}{'a' * 95}.kairos", "noisy") for n in range(2000)), ("z.kairos", "quiet")]:
        outages.observe(host, Report(host=host, namespace=namespace, state=State.DOWN, reason=text, remedy=text), 0)
    outages.update(GRACE)
    assert len(json.dumps(outages.entry, ensure_ascii=False).encode()) < 16_000
    job = await job_with(tmp_path, outages.entry)
    assert "z.kairos" in job.facts()["down"]
    assert job.facts()["down"].endswith(f" and {2001 - MAX_OUTAGES} more")
    assert job.examine()[-1].message == f"{2001 - MAX_OUTAGES} more applications are down or degraded"


@pytest.mark.parametrize("hosts", [None, 5, "text", [1], [[]], [{"a": 1}], {"a": 1}, [[1, 2, 3, 4]]])
async def test_a_malformed_entry_names_nothing(tmp_path, hosts):
    job = await job_with(tmp_path, {"hosts": hosts, "down": "many"})
    assert job.facts() == {}
    assert len(job.examine()) <= 1


async def test_only_a_master_can_name_an_outage(tmp_path):
    job = await job_with(tmp_path, {"hosts": [["shop.kairos", "down", "", ""]], "down": 1}, is_master=False)
    assert (job.facts(), job.examine()) == ({}, [])


async def job_with(directory, entry, *, is_master=True):
    author = Member(PeerId(b"\1" * 32), "node-2", "kairos")
    host = FakeJobHost(directory)
    host.is_bridge = True
    host.others = [author]
    host.cluster = ClusterInfo(id="c", generation=0, masters=frozenset({author.peer if is_master else host.me.peer}))
    host.topics[HEALTH] = {author.peer: entry}
    job = AppsJob()
    await job.run(host)
    return job


async def test_an_application_that_is_down_is_wrong_and_a_degraded_one_is_a_note(tmp_path):
    rows = [["shop.kairos", "down", "", ""], ["blog.kairos", "degraded", "", ""]]
    job = await job_with(tmp_path, {"hosts": rows, "down": 1, "degraded": 1})
    assert [(each.subject, each.verdict) for each in job.examine()] == [
        ("shop.kairos", "wrong"),
        ("blog.kairos", "note"),
    ]
