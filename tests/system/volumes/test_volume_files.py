"""Single files and exports of backups, with real agents, real restic and the fake k3s."""

import json

import pytest

from kairos_testing.lab import Lab
from tests.system.real_cluster import KEY
from tests.system.volumes.test_volumes import SECRET, Cluster

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


async def test_an_old_file_comes_back_also_without_its_machine_and_its_claim(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 2)
    holder, owner = cluster.nodes
    laptop = cluster.laptop.machine
    volume = await cluster.add_volume("db", owner)
    (volume / "letters").mkdir()
    (volume / "letters/contract").write_text("signed")
    old = (await cluster.back_up("db"))["id"]
    (volume / "letters/contract").unlink()
    await cluster.back_up("db")

    printed = await laptop.run("kairos", "volume", "files", "db", "--backup", old, "--json", env=KEY)
    listed = json.loads(printed.stdout)
    assert [each["path"] for each in listed] == ["file", "letters", "letters/contract"]
    assert "contract" not in await cluster.kairos("volume", "files", "db")
    words = ("volume", "fetch", "db", "letters/contract", "--output", "/run/tmp/old")
    assert "has no 'letters/contract'" in await cluster.kairos(*words, code=1)
    assert "Fetched 1 file " in await cluster.kairos(*words, "--backup", old)
    assert laptop.path("/run/tmp/old/letters/contract").read_text() == "signed"
    assert "exists, so nothing was fetched" in await cluster.kairos(*words, "--backup", old, code=1)
    assert not (volume / "letters/contract").exists()
    assert old in await cluster.kairos("volume", "export", "/run/tmp/export", "--backup", old)

    await cluster.add_volume("wiki", holder)
    await cluster.back_up("wiki")
    await cluster.lose(owner)
    assert "export of default/wiki is incomplete" in await cluster.kairos("volume", "export", "/run/tmp/export", code=1)
    assert len(list(laptop.path("/run/tmp/export/default/db").glob("*/kairos/*.json"))) == 2
    await cluster.kubectl("delete", "pvc", "db")
    await cluster.until_row("db", lambda row: row["state"] == "claim deleted")
    await cluster.kairos("volume", "fetch", "db", "--output", "/run/tmp/new")
    assert laptop.path("/run/tmp/new/file").read_text() == SECRET


@pytest.mark.thorough
async def test_files_and_exports_need_no_master(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 2)
    master = cluster.nodes[0]
    await cluster.add_volume("db", master)
    backup = (await cluster.back_up("db"))["id"]
    await cluster.lose(master)
    await cluster.kairos("volume", "fetch", "db", "file", "--output", "/run/tmp/fetched")
    assert cluster.laptop.machine.path("/run/tmp/fetched/file").read_text() == SECRET
    assert "the export may lack volumes" in await cluster.kairos("volume", "export", "/run/tmp/export", code=1)
    assert list(cluster.laptop.machine.path("/run/tmp/export").glob(f"default/db/*/kairos/{backup}.json"))
