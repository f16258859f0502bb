"""The failures of a command that the operator of a life accepts."""

import pytest

from kairos_testing.lifecycle.terminal import Outcome

OFFLINE = "default/data may have a backup on node-07, node-08. Start each machine, if you can"
OUTSIDE = "no online machine has a backup of default/data, but the copy outside the cluster has one from today"


def removal(reason, claims):
    text = f"node-06 is removed.\n{reason}\nError: not restored: {claims}. To try again: kairos volume restore\n"
    return Outcome("kairos node remove node-06 --yes", 1, text)


@pytest.mark.parametrize("reason", [OFFLINE, OUTSIDE], ids=["offline", "outside"])
def test_a_removal_may_leave_only_the_volume_whose_backups_are_out_of_reach(reason):
    assert removal(reason, "default/data").lacks_only_a_backup()
    assert not removal(reason, "default/other, default/data").lacks_only_a_backup()


def test_a_failed_restore_is_not_accepted():
    assert not removal("restic has failed", "default/data").lacks_only_a_backup()
