"""`kairos backup mirror` and the writers of the outside copy, with real agents in virtual time."""

import asyncio
import re
import sys
import time

import pytest

from kairos_testing.agents import CONFIG, SOCKET
from kairos_testing.fleets import KEY_FILE
from kairos_testing.volumes import fake_kubectl
from kairos_testing.webhook import Webhook
from tests.offsite.mirrored import ACCESS_KEY, HOUR, SECRET_KEY, URL, Mirrored, files_with
from tests.virtual_runs import run

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(900)]

FAILING = "backup-offsite-failing"
NAS = "/var/lib/nas"

DELETE = """
import asyncio, sys
from kairos_app.cli.offsite_access import ask_destination
from kairos_sdk.offsite.store import Store

async def main(url, endpoint, name):
    async with Store(ask_destination(url, endpoint=endpoint)) as store:
        await store.delete(name)

asyncio.run(main(*sys.argv[1:]))
"""


def backups_in(cluster):
    """Return the names of the backups that the bucket has now."""
    hashes = {each.name: each.sha256 for each in cluster.s3.changes()}
    return {name for name, digest in hashes.items() if digest and re.search(r"/datastore/.*\.age", name)}


async def change_options(lab):
    cluster = await Mirrored.form(lab, 1)
    assert "has no outside copy yet" in await cluster.mirror(code=2)
    assert "Outside copy: none" in await cluster.kairos("backup", "list", "--outside")
    cluster.environment["AWS_SECRET_ACCESS_KEY"] = "wrong"
    assert "the secret of the access key is wrong" in await cluster.mirror(*cluster.place, code=1)
    cluster.environment["AWS_SECRET_ACCESS_KEY"] = ""
    assert "Set $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY" in await cluster.mirror(*cluster.place, code=1)
    cluster.use_key(ACCESS_KEY, SECRET_KEY)
    cluster.s3.refuse(DELETE="AccessDenied")
    refusal = await cluster.mirror(*cluster.place, code=1)
    assert "s3:DeleteObject" in refusal
    assert "add --keep-all" in refusal
    assert "No settings are applied" in await cluster.kairos("apply")

    await cluster.mirror(*cluster.place, "--keep-all", "--no-volumes")
    assert "Volumes are left out, nothing is deleted, and uploads use at most 5" in await cluster.mirror(
        URL, "--limit-mbit", "5"
    )
    for _ in range(3):
        await cluster.until_written("datastore", cluster.back_up())
    assert not await cluster.findings()
    state = await cluster.outside()
    assert (state["destination"], state["is_late"]) == (URL, False)
    assert 0 <= state["age_seconds"] < 120
    before = backups_in(cluster)
    assert len(before) >= 5

    cluster.s3.refuse()
    await cluster.kairos("apply", "--unset", "p2p.offsite", "--yes")
    assert not files_with(cluster.nodes[0].machine, SECRET_KEY)
    await cluster.mirror(*cluster.place)
    await asyncio.sleep(10)
    assert before - backups_in(cluster), "the new setup continues the copy, so it expires its backups"
    assert not await cluster.findings()


def test_a_refused_command_changes_nothing_and_a_repeated_one_keeps_the_options_and_the_copy():
    run(change_options)


async def suffer_faults(lab):
    cluster = await Mirrored.form(lab, 1)
    [node] = cluster.nodes
    webhook = await Webhook.start(cluster.provider)
    await cluster.kairos("notify", "add", webhook.url, "--format", "json")
    node.machine.set_clock_error(-2 * HOUR)
    cluster.laptop.machine.set_clock_error(-2 * HOUR)
    await cluster.mirror(*cluster.place)

    cluster.s3.refuse(PUT="QuotaExceeded")
    await cluster.back_up()
    finding = (await cluster.until_findings(FAILING))[FAILING]
    assert (finding["verdict"], "the bucket is full" in finding["message"]) == ("note", True)
    cluster.s3.refuse()
    await cluster.until_findings()

    cluster.s3.refuse(DELETE="AccessDenied")
    for _ in range(4):
        await cluster.until_written("datastore", cluster.back_up())
    [finding] = (await cluster.until_findings("backup-offsite-not-expired")).values()
    await cluster.mirror(*finding["commands"][0].split()[3:])
    await cluster.until_findings()

    cluster.s3.remove_key(ACCESS_KEY)
    await lab.skip(3 * HOUR)

    async def is_notified(text):
        return text in str(webhook.messages())

    # After a jump of the clock, a machine first waits for the others to catch up.
    await cluster.until("the owner is notified", lambda: is_notified("does not know the access key"), timeout=1800)
    cluster.use_key("SECONDKEY", "another-secret")
    await cluster.mirror(URL)
    await cluster.until_findings()

    cluster.s3.refuse()
    newest = max(backups_in(cluster))
    deletion = (sys.executable, "-c", DELETE, *cluster.place[::2], newest.removeprefix("home/"))
    await cluster.laptop.machine.run(*deletion, env=cluster.environment)
    await cluster.back_up()
    await cluster.until("the owner is notified of the damage", lambda: is_notified("is damaged"))
    await cluster.mirror()
    await cluster.until_findings()
    assert SECRET_KEY not in str(webhook.messages())


def test_a_wrong_clock_a_full_bucket_and_lost_rights_are_reported_and_the_advice_works():
    run(suffer_faults)


async def cut_the_power(lab):
    cluster = await Mirrored.form(lab, 1)
    [node] = cluster.nodes
    await fake_kubectl(node.machine, "create", "namespace", "kept")
    await cluster.mirror(*cluster.place)
    whole = (await cluster.outside())["backup"]
    start = len(cluster.s3.changes())
    await cluster.laptop.machine.start("kairos", "backup", "create", env=cluster.environment)
    while not cluster.s3.changes(start):  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    await cluster.start_again()
    assert not [each for each in cluster.s3.changes(start) if "/indexes/" in each.name]

    lost = backups_in(cluster)
    await cluster.mirror(*cluster.place)
    for _ in range(4):
        await cluster.until_written("datastore", cluster.back_up())
    assert lost < backups_in(cluster), "the empty cluster has expired nothing of the lost one"
    assert whole in await cluster.kairos("restore", *cluster.place, "--yes", code=1)
    await cluster.kairos("restore", *cluster.place, "--backup", whole, "--yes")
    assert "kept" in await fake_kubectl(cluster.nodes[0].machine, "get", "namespaces")
    await cluster.until_written("datastore", cluster.back_up())
    await cluster.until_findings()


def test_the_copy_survives_a_power_cut_during_an_upload_and_an_empty_cluster_with_the_same_file():
    run(cut_the_power)


async def hand_over(lab):
    cluster = await Mirrored.form(lab, 4)
    masters = cluster.nodes[:3]
    worker = cluster.nodes[3]
    await cluster.kairos("cluster", "grow", "node-2", "node-3", "--masters", "3", "--yes")
    await cluster.mirror(*cluster.place)
    first = await cluster.until_written("volumes", cluster.add_volume("a", worker, masters[0]))
    assert await cluster.until_written("datastore", cluster.back_up()) is first

    await first.machine.link.block([cluster.provider.link.host])
    second = await cluster.until_written("datastore", cluster.back_up())
    assert await cluster.until_written("volumes", cluster.add_volume("b", worker, first)) is second
    await cluster.until_findings()
    await first.machine.link.block([])
    assert await cluster.until_written("datastore", cluster.back_up()) is second

    await second.machine.power_off()
    await asyncio.sleep(60)
    third = await cluster.until_written("datastore", cluster.back_up())
    assert await cluster.until_written("volumes", cluster.add_volume("c", worker, first)) is third
    await second.machine.power_on()
    await second.start()
    await cluster.wait_until_ready()
    assert await cluster.until_written("datastore", cluster.back_up()) is third
    await cluster.until_findings()

    cluster.s3.refuse(PUT="QuotaExceeded")
    await cluster.back_up()
    await asyncio.sleep(300)
    machines = (await cluster.outside())["machines"].values()
    assert all(each["error"] for each in machines)
    assert max(each["position"] for each in machines) < 25, "each attempt adds one, and the pauses double"
    cluster.s3.refuse()
    await cluster.until_findings()
    assert not files_with(worker.machine, SECRET_KEY)


def test_another_master_continues_the_copy_if_the_writer_is_cut_off_from_the_bucket_or_lost():
    run(hand_over)


async def move_the_copy(lab):
    cluster = await Mirrored.form(lab, 2)
    old, new = cluster.nodes
    await cluster.mirror(*cluster.place, "--limit-mbit", "1")
    await cluster.add_volume("a", old, old, size=5_000_000)
    began = time.monotonic()
    assert await cluster.until_written("volumes", asyncio.sleep(0)) is old
    assert time.monotonic() - began > 35, "5 MB at 1 Mbit/s"
    await cluster.kairos("cluster", "move-master", new.name, "--yes")
    await cluster.wait_until_ready()
    assert await cluster.until_written("datastore", cluster.back_up()) is new
    assert await cluster.until_written("volumes", cluster.add_volume("b", old, new)) is new
    await cluster.until_findings()
    assert not files_with(old.machine, SECRET_KEY)

    old.machine.path(NAS).mkdir()
    assert "add --node" in await cluster.mirror(NAS, code=2)
    question = await cluster.kairos("backup", "mirror", NAS, "--node", old.name, "--config", CONFIG, code=1)
    assert "there is no terminal to answer this question" in question
    await cluster.mirror(NAS, "--node", old.name)
    assert f"{NAS} has the cluster's file" in await cluster.mirror("--keep-all")

    async def has_volumes():
        return len(list(old.machine.path(NAS).glob("*/volumes/default/*"))) == 2

    await cluster.until("the directory has both volumes", has_volumes)
    await cluster.until_findings()
    assert not files_with(new.machine, SECRET_KEY)


def test_the_access_key_follows_the_master_and_is_removed_when_a_workers_directory_gets_the_copy():
    run(move_the_copy)


async def rebuild(cluster):
    await cluster.start_again()
    await cluster.kairos("restore", *cluster.place, "--yes")
    assert "kept" in await fake_kubectl(cluster.nodes[0].machine, "get", "namespaces")
    await cluster.until_written("datastore", cluster.back_up())
    await cluster.until_findings()


async def rotate_and_edit(lab):
    cluster = await Mirrored.form(lab, 1)
    await fake_kubectl(cluster.nodes[0].machine, "create", "namespace", "kept")
    await cluster.mirror(*cluster.place)
    await cluster.kairos("rotate", "--yes")
    await cluster.until_written("datastore", cluster.back_up())
    assert not await cluster.findings()
    await rebuild(cluster)

    await cluster.kairos("rotate", "--yes")
    renewal = await cluster.laptop.machine.run("kairos", "create-config", "--renew", CONFIG, env=cluster.environment)
    await cluster.reconfigure(f"{renewal.stdout}# edited\n")
    await cluster.until_findings("backup-offsite-old-file")
    await cluster.mirror()
    await cluster.until_findings()
    await rebuild(cluster)
    assert "# edited" in cluster.laptop.machine.path(CONFIG).read_text()


def test_the_copy_rebuilds_the_cluster_after_a_rotation_and_gets_an_edited_file():
    run(rotate_and_edit)


async def replace_the_operator_key(lab):
    cluster = await Mirrored.form(lab, 1)
    [node] = cluster.nodes
    await fake_kubectl(node.machine, "create", "namespace", "kept")
    await cluster.mirror(*cluster.place)
    await cluster.until_written("volumes", cluster.add_volume("a", node, node))
    former = backups_in(cluster)
    laptop = cluster.laptop.machine
    laptop.path("/root/old.yaml").write_text(laptop.path(CONFIG).read_text())
    laptop.path(KEY_FILE).unlink()
    public = (await laptop.run("kairos", "operator", "create", env=cluster.environment)).stdout.split()[-1]
    await cluster.reconfigure(node.machine.path(CONFIG).read_text().replace("p2p:\n", f"p2p:\n  operator: {public}\n"))
    node.machine.path("/run/key").write_text(laptop.path(KEY_FILE).read_text())
    adoption = ("kairos", "operator", "adopt", "--yes", "--api", f"unix://{SOCKET}")
    await node.machine.run(*adoption, env={"KAIROS_OPERATOR_KEY": "/run/key"}, timeout=300)

    [finding] = (await cluster.until_findings("backup-offsite-former-key")).values()
    assert finding["verdict"] == "wrong"
    assert finding["commands"] == ["kairos apply --reset", "kairos backup mirror DESTINATION"]
    assert "kairos apply --reset" in await cluster.mirror(*cluster.place, code=1)
    await cluster.kairos("apply", "--reset", "--yes")
    refusal = await cluster.kairos("backup", "mirror", *cluster.place, "--config", "/root/old.yaml", code=1)
    assert f"set p2p.operator: {public}" in refusal
    await cluster.mirror(*cluster.place)
    await lab.pass_time(26 * HOUR, jump=5 * HOUR)
    await cluster.until_findings()
    assert former < backups_in(cluster)
    await rebuild(cluster)
    assert cluster.nodes[0].machine.path("/var/lib/rancher/data/a/file").read_text() == "a"


def test_after_the_advice_for_a_replaced_operator_key_the_new_phrase_rebuilds_the_cluster():
    run(replace_the_operator_key)
