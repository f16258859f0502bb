"""Which volumes count as having lost their data, after a restore of the cluster."""

from types import SimpleNamespace

import pytest
from kairos_volumes.cli.missing_data import lost_backup, name_missing_data
from kairos_volumes.places import Arrival, Place

from kairos_core import ControlError
from plugins.volumes.tests.test_choices import backup, volume

RESTORED = volume(1, place=Place(arrival=Arrival(id="order", time=20)).to_json())


@pytest.mark.parametrize(
    ("described", "directory", "fields", "is_lost"),
    [
        pytest.param(volume(1), {"has_files": True, "id": "same"}, {}, False, id="intact"),
        pytest.param(volume(1), {"has_files": False, "id": ""}, {}, True, id="deleted"),
        pytest.param(volume(1), {"has_files": True, "id": "new"}, {}, True, id="filled again by a pod"),
        pytest.param(volume(1), {"has_files": True, "id": ""}, {}, False, id="no time of birth"),
        pytest.param(volume(1), {"has_files": False, "id": "same"}, {"size": 0}, False, id="always empty"),
        pytest.param(RESTORED, {"has_files": True, "id": "new"}, {}, False, id="restored since the backup"),
        pytest.param(RESTORED, {"has_files": True, "id": "new"}, {"after_restore": "order"}, True, id="and before"),
    ],
)
def test_the_data_is_gone_if_the_directory_is_empty_or_another_one(described, directory, fields, is_lost):
    newest = backup(1, 10, directory="same", **fields)
    assert lost_backup(described, directory, [backup(1, 5), newest]) == (newest if is_lost else None)


def test_a_volume_that_cannot_be_checked_is_named(capsys):
    def refuse(*_, **__):
        raise ControlError("node-1 does not answer")

    state = {"is_online": True, "is_stranded": False, "is_switching": False, "unsupported": "", "progress": ""}
    listed = {**volume(1), **state}
    client = SimpleNamespace(listing=lambda *_, **__: {"volumes": [listed]}, api=SimpleNamespace(text=refuse))
    name_missing_data(client, [listed], None)
    said = capsys.readouterr().err
    assert f"Could not check whether these volumes have their data: {listed['claim']}" in said
    assert "kairos volume list" in said
