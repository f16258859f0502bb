"""The plan of a removal says for each volume whether it has a backup, and what happens to it."""

from types import SimpleNamespace

import pytest
from kairos_volumes.catalog.backups import Backup
from kairos_volumes.cli import volumes_left_behind
from kairos_volumes.cli.loss_handler import VolumesLossHandler
from kairos_volumes.cluster.health import facts_of, problem_of
from kairos_volumes.volume import Volume

from kairos_core.interfaces.loss import Loss
from plugins.volumes.tests.records import signed_record

RECORD = signed_record()
OWNER = str(RECORD.author)


@pytest.fixture
def plan(monkeypatch, capsys):
    def describe(holders, fields=(), outside=(), **loss):
        volume = {"claim": RECORD.claim, "uid": RECORD.uid, "machines": OWNER, "mode": "", "unsupported": ""}
        volume |= {"is_online": True, "report": {"time": 1}, "is_stranded": False, "is_switching": False}
        elsewhere = volume | {"claim": "other/claim", "machines": "other"}
        client = SimpleNamespace(
            listing=lambda is_fresh: {"volumes": [volume | dict(fields), elsewhere], "is_enabled": True},
            backups=lambda _: [Backup(RECORD, dict.fromkeys(holders, "name"))] if holders else [],
            orders=lambda _: None,
            masters=[],
            outside={"claims": [[claim, 1, 1, 1] for claim in outside]},
        )
        monkeypatch.setattr(volumes_left_behind, "VolumeClient", lambda _: client)
        VolumesLossHandler().plan_without_node(Loss(api=None, peer=OWNER, **loss))
        [line] = capsys.readouterr().out.splitlines()
        return line

    return describe


def test_a_volume_with_a_backup_goes_back_to_it_only_if_the_command_does_not_ask(plan):
    assert f"is {RECORD.id} " in plan(["holder"])
    assert "until you restore that backup" in plan(["holder"])
    assert "goes back to that backup" in plan(["holder"], will_restore=True)


@pytest.mark.parametrize("holders", [[], [OWNER]], ids=["none", "only on the machine itself"])
def test_no_restore_is_promised_for_a_volume_without_a_backup(plan, holders):
    line = plan(holders, will_restore=True)
    assert "will be LOST: it has NO backup" in line
    assert "restore" not in line


def test_an_online_machine_backs_its_volume_up_first(plan):
    assert "is backed up first" in plan(["holder"], will_save=True)
    assert "LOST" not in plan(["holder"], will_save=True)
    assert "LOST if this one fails" in plan([], will_save=True)


def test_the_other_kinds_of_volumes_have_their_own_results(plan):
    assert "an empty directory" in plan([], {"mode": "no"})
    assert "it is not restored" in plan(["holder"], {"is_shared": True}, will_restore=True)
    assert "--from DESTINATION" in plan([], outside=[RECORD.claim])


@pytest.mark.parametrize(("mode", "has_backup"), [("", True), ("", False), ("no", True)])
def test_after_the_removal_the_advice_is_not_to_switch_the_machine_on(mode, has_backup):
    volume = Volume(claim="shop/db", uid="1", name="pv-1", node="two", machines="gone", mode=mode, is_stranded=True)
    cluster = {"members": (), "is_enabled": True, "known_for": 0, "unix_now": 0}
    problem = problem_of(facts_of(volume, None, None, is_removed=True, was_never_backed_up=not has_backup, **cluster))
    assert problem.reason.endswith("its machine two was removed")
    assert "switch" not in problem.remedy.lower()
    assert problem.commands == (["kairos volume restore shop/db"] if has_backup else [])
