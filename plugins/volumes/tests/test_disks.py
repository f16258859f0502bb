"""Where a volume's directory is. The system tests unmount and replace real disks."""

from pathlib import PurePosixPath

import pytest
from kairos_volumes.backup import disks
from kairos_volumes.backup.disks import left_out_mounts, require_disk
from kairos_volumes.pods import Mount
from kairos_volumes.volume import Volume

from kairos_sdk.errors import OperationError


@pytest.mark.parametrize("has_files", [False, True])
@pytest.mark.parametrize("is_ordered", [False, True])
def test_only_an_order_accepts_another_disk_and_only_with_files(tmp_path, has_files, is_ordered):
    volume = Volume(claim="default/db", uid="uid", name="db", path=str(tmp_path))
    if has_files:
        (tmp_path / "file").touch()
    if has_files and is_ordered:
        mount = require_disk(volume, str(tmp_path), is_ordered=True)
        assert require_disk(volume, mount, is_ordered=False) == mount != str(tmp_path)
    else:
        with pytest.raises(OperationError, match=f"no longer mounted at {tmp_path}"):
            require_disk(volume, str(tmp_path), is_ordered=is_ordered)


def test_a_mount_inside_a_volume_is_left_out_unless_another_volume_has_it(tmp_path, monkeypatch):
    points = (tmp_path.parent, tmp_path, tmp_path / "films", tmp_path / "other", tmp_path / "other/inner")
    mounts = [Mount("0:1", PurePosixPath("/"), PurePosixPath(point), True) for point in points]
    monkeypatch.setattr(disks, "mounts_of", lambda pid: mounts)
    assert left_out_mounts(tmp_path, ["/", str(tmp_path), f"{tmp_path}/other"]) == [f"{tmp_path}/films"]
