"""Which lost backups a removal must name."""

from kairos_testing.lifecycle.removals import KEPT, Holdings, silent_losses


def of_cluster(*ids):
    return Holdings(of_cluster=ids, of_volumes={})


def of_volume(*ids):
    return Holdings(of_cluster=(), of_volumes={"shop/db": set(ids)})


def test_a_lost_backup_of_the_cluster_must_be_named():
    before = of_cluster("cc", "bb", "aa")
    assert not list(silent_losses(before, before, ""))
    assert list(silent_losses(before, of_cluster("cc"), "Only it holds bb.")) == ["the backup aa"]


def test_only_a_new_backup_lets_an_old_one_expire():
    ids = [f"id-{number:02}" for number in range(KEPT)]
    before = of_cluster(*ids)
    assert not list(silent_losses(before, of_cluster("new", *ids[:-1]), ""))
    assert list(silent_losses(before, of_cluster(*ids[:-1]), "")) == [f"the backup {ids[-1]}"]
    assert list(silent_losses(before, of_cluster("new", *ids[1:]), "")) == [f"the backup {ids[0]}"]


def test_a_volume_that_loses_a_backup_must_be_named():
    before = of_volume("aa", "bb")
    assert list(silent_losses(before, of_volume("bb"), "")) == ["the backup aa of shop/db"]
    assert not list(silent_losses(before, of_volume("bb"), "Only it holds a backup of shop/db."))
