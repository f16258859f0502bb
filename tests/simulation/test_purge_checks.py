"""A purge or a leave on a machine whose agent cannot answer. Real agents and the fake k3s, in virtual time."""

import asyncio
import signal
from contextlib import contextmanager

import pytest

from kairos_testing.agents import CONFIG, until
from tests.testing.virtual.test_giving_up_masters import NOTICED, form, kairos
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

STATE = "/var/lib/kairos"
DAY = 24 * 3600


def has_datastore(agent):
    return agent.machine.path("/var/lib/rancher/k3s/server/db").exists()


async def refusal(agent, *options):
    said = await kairos(agent, "uninstall", "--purge", "--yes", *options, code=1)
    assert "add --force" in said, said
    assert has_datastore(agent)
    return said


async def purge(agent, *options):
    said = await kairos(agent, "uninstall", "--purge", "--yes", *options)
    assert "removed Kubernetes and its data" in said, said
    assert not has_datastore(agent)
    return said


async def start(agent):
    await agent.start()
    await until([agent], lambda seen: seen[0]["me"]["role"], NOTICED, "a role")


@contextmanager
def damaged(agent, pattern, content):
    """Replace the content of some state files for a while. None deletes them."""
    saved = {file: file.read_bytes() for file in agent.machine.path(STATE).glob(pattern)}
    assert saved, pattern
    for file in saved:
        if content is None:
            file.unlink()
        else:
            file.write_bytes(content)
    yield
    for file, original in saved.items():
        file.write_bytes(original)


async def purge_the_only_master(lab, has_key):
    _, master, worker = await form(lab, 2, 1, has_key=has_key)
    only_master = f"{master.name} is the only master"
    await master.stop()
    assert only_master in await refusal(master)
    assert only_master in await refusal(master, "--state", "/var/lib/elsewhere")
    for content in (b"\0" * 100, None):
        for pattern in ("election-*", "*election-*", "identity"):  # the second includes the second copy
            with damaged(master, pattern, content):
                assert only_master in await refusal(master), pattern
        for pattern in ("ledger/*", "*identity*"):
            with damaged(master, pattern, content):
                assert "damaged" in await refusal(master), pattern
    with damaged(master, f"../../..{CONFIG}", b"p2p: ["):
        assert only_master in await refusal(master)
    await worker.stop()
    with damaged(worker, "ledger/*", b"\0"):
        assert "overrides" not in await kairos(worker, "uninstall", "--purge", code=1)
    await purge(worker)

    await worker.machine.power_off()  # it could as well run behind a firewall
    await lab.skip(3 * DAY)
    assert only_master in await refusal(master)
    assert "--force overrides this check" in await purge(master, "--force")


@pytest.mark.parametrize("has_key", [True, pytest.param(False, marks=pytest.mark.thorough)])
def test_the_only_master_is_kept_if_its_agent_is_stopped_whatever_its_files_are_like(has_key):
    run(purge_the_only_master, has_key)


async def purge_one_of_three_masters(lab):
    _, first, second, third = await form(lab, 3, 3, has_key=False)
    await second.stop()
    await third.stop()
    assert f"no quorum. Not ready: {third.name}" in await refusal(second)
    await third.start()
    await asyncio.sleep(NOTICED)
    await purge(second)
    await first.stop()
    assert "no quorum" in await refusal(first)


def test_a_master_with_a_stopped_agent_is_purged_only_while_the_others_keep_the_quorum():
    run(purge_one_of_three_masters)


async def purge_the_last_machine(lab, way):
    laptop, master, worker = await form(lab, 2, 1, has_key=way != "removed without a key")
    if way == "left":
        await kairos(worker, "leave")
    else:
        await worker.machine.power_off()
        await asyncio.sleep(NOTICED)
    if way == "revoked":
        await kairos(laptop, "revoke", worker.name, "--yes")
    elif way == "expired":
        await lab.skip(2 * DAY)
        await asyncio.sleep(15 * 60)
    elif way.startswith("removed"):
        await kairos(laptop, "node", "remove", worker.name, "--yes")
    await asyncio.sleep(NOTICED)
    await master.stop()
    assert "Warning" not in await purge(master)
    if way == "left":
        await worker.stop()
        await kairos(worker, "uninstall", "--purge", "--yes")
    await kairos(laptop, "uninstall", "--purge", "--yes", "--state", "/var/lib/never-used")


@pytest.mark.parametrize(
    "way",
    [
        "left",
        *(
            pytest.param(way, marks=pytest.mark.thorough)
            for way in ("removed", "removed without a key", "revoked", "expired")
        ),
    ],
)
def test_a_master_whose_worker_has_gone_is_purged_without_its_agent(way):
    run(purge_the_last_machine, way)


async def purge_after_a_start(lab):
    _, master, worker = await form(lab, 2, 1, has_key=False)
    await master.stop()
    await worker.stop()
    await start(master)
    assert "Nothing was changed. To erase it anyway" in await refusal(master)
    await asyncio.sleep(NOTICED)
    assert "Remove it?" in await kairos(master, "uninstall", "--purge", code=1)


@pytest.mark.thorough
def test_an_agent_that_has_just_started_does_not_take_its_workers_for_gone():
    run(purge_after_a_start)


async def repeat_a_failed_purge(lab):
    _, master, _ = await form(lab, 2, 1, has_key=False)
    await master.stop()
    master.machine.path(f"{STATE}/purging").touch()
    await start(master)
    await master.stop()
    await refusal(master)
    master.machine.path(f"{STATE}/purging").touch()
    await purge(master)
    assert not master.machine.path(f"{STATE}/purging").exists()


@pytest.mark.thorough
def test_a_purge_that_has_failed_half_way_can_be_repeated_unless_the_agent_has_run_since():
    run(repeat_a_failed_purge)


async def kill_a_leaving_agent(lab):
    _, master, worker = await form(lab, 2, 1, has_key=False)
    await master.stop()  # so that the removal takes a while
    leaving = asyncio.create_task(kairos(worker, "leave", "--timeout=30s", code=1))
    await asyncio.sleep(20)
    await worker.stop(signal.SIGKILL)
    assert "not removed yet: its agent has stopped" in await leaving


@pytest.mark.thorough
def test_leave_does_not_take_a_killed_agent_for_one_that_has_left():
    run(kill_a_leaving_agent)


async def give_up_two_masters_in_a_row(lab, has_key):
    laptop, first, second, third = await form(lab, 3, 3, has_key=has_key)
    peer = (await second.status())["me"]["peer"]
    commands = [
        (second, "uninstall", "--purge", "--yes"),
        (second, "leave", "--yes"),
        (laptop, "node", "remove", second.name, "--yes"),
        (laptop, "role", "set", second.name, "worker"),
    ]
    if not has_key:  # this request has no plan before it
        commands.append((first, "ledger", "set", "roles", peer, '{"role": "none"}'))
    for agent, *words in commands:
        await third.machine.power_off()
        assert f"no quorum. Not ready: {third.name}" in await kairos(agent, *words, code=1), words
        await third.machine.power_on()
        await third.start()
        await asyncio.sleep(2 * NOTICED)

    await kairos(third, "leave", "--yes", "--no-wait")
    assert "no quorum" in await refusal(second)


@pytest.mark.parametrize("has_key", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_no_master_is_given_up_a_moment_after_another_has_stopped_or_begun_to_leave(has_key):
    run(give_up_two_masters_in_a_row, has_key)


async def purge_two_masters_at_once(lab):
    _, *masters = await form(lab, 3, 3, has_key=False)
    purges = [each.machine.run("kairos", "uninstall", "--purge", "--yes", check=False) for each in masters[:2]]
    assert any("no quorum" in done.stderr for done in await asyncio.gather(*purges))


def test_one_of_two_purges_at_the_same_time_is_refused():
    run(purge_two_masters_at_once)
