"""Which backups `kairos volume export` copies and `kairos volume list` shows, and what they say about the others."""

import json
from dataclasses import asdict
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_volumes.catalog.backups import Backup
from kairos_volumes.cli import commands, export
from kairos_volumes.volume import Volume

from kairos_core import ControlError
from plugins.volumes.tests.records import identity, signed_record

OWNER, HOLDER, MASTER, STRANGER = 1, 2, 3, 4


def peer(number):
    return str(identity(number).peer_id)


def volume(name="db", report=None, **fields):
    fields = {"node": "node-1", "machines": peer(OWNER)} | fields
    described = asdict(Volume(claim=f"default/{name}", uid="uid", name=name, **fields))
    return described | {"problem": None, "progress": "", "report": {"time": 0, "deadline": 1 << 34} | (report or {})}


def backup(name="db", author=OWNER, holder=HOLDER, **fields):
    return Backup(signed_record(author, claim=f"default/{name}", **fields), {peer(holder): f"node-{holder}"})


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    """A cluster whose holders have `latest`, and list `older` only if they are asked for one claim."""
    it = SimpleNamespace(volumes=[], latest=[], older=[], damaged=[], copied=[], names={})

    def listing(claim, is_fresh):
        if it.volumes is None:
            raise ControlError("no master is online")
        return {"volumes": [each for each in it.volumes if claim in ("", each["claim"])]}

    def backups(claim):
        found = [each for each in it.latest + it.older if each.record.claim == claim] if claim else it.latest
        return sorted(found, key=lambda each: -each.record.time)

    def copy(_client, backup, _repository):
        if backup in it.damaged:
            raise ControlError("no machine has the file")
        it.copied.append(backup)

    def run(*words):
        result = CliRunner().invoke(commands.group, words)
        assert isinstance(result.exception, ControlError | None), repr(result.exception)
        return result.output, str(result.exception or "")

    client = SimpleNamespace(listing=listing, backups=backups, masters=[peer(MASTER)], outside={}, names=it.names)
    for module in (commands, export):
        monkeypatch.setattr(module, "VolumeClient", lambda _: client)
    monkeypatch.setattr(export, "_export", copy)
    it.run = run
    it.export = lambda *words: run("export", str(tmp_path), *words)
    return it


def test_an_export_fails_for_each_missing_volume_and_names_those_that_need_no_backup(cluster):
    cluster.volumes = [
        volume("wiki"),
        volume("db"),
        volume("stale", report={"time": 2000}),
        volume("recreated"),
        volume("lost", node="", machines="", is_lost=True),
        volume("cache", mode="no"),
        volume("cloud", unsupported="it is a block device"),
        volume("unused", node="", machines=""),
    ]
    cluster.latest = [backup("wiki"), backup("stale"), backup("recreated", uid="earlier")]
    output, error = cluster.export()
    assert "of default/db, default/lost, default/recreated, default/stale is incomplete" in error
    assert all(f"default/{name}: not exported, because" in output for name in ("cache", "cloud", "unused"))
    assert len(cluster.copied) == 3
    assert cluster.export("--claim", "wiki")[1] == ""


def test_a_late_or_incomplete_backup_is_exported_with_a_warning(cluster):
    cluster.volumes = [volume(report={"deadline": 2000})]
    cluster.latest = [backup(missing="a file is unreadable")]
    output, error = cluster.export()
    assert (error, cluster.copied) == ("", cluster.latest)
    assert "is late" in output
    assert "is incomplete: a file is unreadable" in output


def test_without_a_master_the_export_copies_what_holders_have_and_fails(cluster):
    cluster.volumes = None
    cluster.latest = [backup()]
    assert "no master is online" in cluster.export()[1]
    assert cluster.copied == cluster.latest


def test_the_last_good_backup_and_the_one_before_a_break_are_exported_too(cluster):
    ancient, whole, good = (backup(time=time) for time in (1, 2, 3))
    newest = backup(time=4, live="busy", last_good=good.record.id, before_break=whole.record.id)
    cluster.volumes, cluster.latest, cluster.older = [volume()], [newest], [ancient, whole, good]
    assert cluster.export()[1] == ""
    assert cluster.copied == [whole, good, newest]


def test_claims_that_are_frozen_together_are_exported_from_one_moment(cluster):
    cluster.volumes = [volume(name, group="pod", freeze_group="pod") for name in ("db", "wal")]
    cluster.latest = [backup("db", time=2, group="second"), backup("wal", time=1, group="first")]
    cluster.older = [backup("db", time=1, group="first")]
    assert "default/wal: warning: a restore may need its backup second" in cluster.export()[0]
    assert cluster.copied == cluster.older + cluster.latest
    assert "Backed up together: default/db, default/wal" in cluster.run("list")[0]
    assert "its pods use other claims too" in cluster.export("--claim", "db")[0]


def test_an_id_exports_all_claims_of_its_group_but_no_imitation(cluster):
    cluster.volumes = [volume(name) for name in ("db", "wal")]
    cluster.latest = [backup("aaa", STRANGER, STRANGER, group="first"), backup("db"), backup("wal")]
    cluster.older = [backup(name, author, group="first") for author in (OWNER, STRANGER) for name in ("db", "wal")]
    assert cluster.export("--backup", "first")[1] == ""
    assert cluster.copied == cluster.older[:2]
    assert "no online machine has the backup 'third'" in cluster.export("--backup", "third")[1]
    output, _ = cluster.export("--claim", "db", "--backup", cluster.older[2].record.digest[:12])
    assert f"is from {peer(STRANGER)}, which is not known" in output
    assert cluster.copied[2:] == [cluster.older[2]]


def test_an_invented_backup_is_listed_by_peer_id_and_is_not_exported(cluster):
    planted = backup(author=STRANGER, machine="node-1", time=9000)
    cluster.volumes, cluster.latest = [volume()], [planted, backup()]
    assert [row["node"] for row in json.loads(cluster.run("list", "db", "--json")[0])] == [peer(STRANGER), "node-1"]
    assert json.loads(cluster.run("list", "--json")[0])[0]["backup"]["id"] == backup().record.id
    assert cluster.run("list", "db")[0].splitlines()[1].endswith("unverified")
    output, error = cluster.export()
    assert (error, cluster.copied) == ("", [backup()])
    assert "skipped" in output


def test_a_backup_of_an_earlier_claim_is_listed_with_the_name_of_its_machine(cluster):
    cluster.names[peer(STRANGER)] = "attic"
    cluster.volumes, cluster.latest = [volume()], [backup(author=STRANGER, uid="earlier")]
    output = cluster.run("list", "db")[0]
    assert " attic " in output
    assert output.endswith("consistent, of a deleted claim\n")
    cluster.latest = [backup(author=STRANGER, holder=STRANGER, uid="earlier")]
    assert cluster.run("list", "db")[0].splitlines()[1].endswith("unverified")


def test_a_deleted_claim_is_exported_if_a_holder_or_a_master_vouches_for_it(cluster):
    real = [backup("alone", MASTER, MASTER), backup("held")]
    cluster.damaged = [backup("held", STRANGER, 5, time=9000)]
    cluster.latest = [*real, *cluster.damaged, backup("invented", STRANGER, STRANGER)]
    assert cluster.export()[1] == ""
    assert cluster.copied == real
    rows = json.loads(cluster.run("list", "--json")[0])
    assert [row["state"] for row in rows] == ["claim deleted", "claim deleted", "unverified"]
    assert rows[0]["backup"]["node"] == peer(MASTER)


def test_a_damaged_backup_of_an_owner_fails_the_export(cluster):
    cluster.volumes, cluster.damaged = [volume()], [backup(time=1)]
    cluster.latest = [backup(live="busy"), *cluster.damaged]
    assert "default/db is incomplete" in cluster.export()[1]


def test_the_list_shows_the_kind_of_each_backup_and_a_break(cluster):
    kinds = [{"missing": "a file", "has_dump": True}, {"has_dump": True, "live": "dump"}, {"live": "busy"}, {}]
    cluster.volumes = [volume(is_lost=True)]
    cluster.latest = [backup(time=9 - age, **fields) for age, fields in enumerate(kinds)]
    rows = json.loads(cluster.run("list", "db", "--json")[0])
    assert [row["kind"] for row in rows] == ["incomplete", "dump", "live", "consistent"]
    assert json.loads(cluster.run("list", "--json")[0])[0]["state"] == "lost"
    cluster.latest = [backup(break_reason="the disk is new", before_break="abc")]
    output, _ = cluster.run("list", "db")
    assert "consistent, after a break" in output
    assert "after the backup abc: the disk is new" in output
