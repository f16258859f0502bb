"""`kairos uninstall` undoes what a killed agent has left."""

import json

from kairos_volumes import job


def test_removal_thaws_pods_and_deletes_only_restores_that_have_not_touched_their_volumes(tmp_path, monkeypatch):
    monkeypatch.setattr(job, "DEFAULT_STATE", tmp_path)
    for name in ("volumes/owner/uid", "volumes/target", "pod", ".kairos-restore-staged", ".kairos-restore-swapping"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "pod/cgroup.freeze").write_text("1")
    (tmp_path / "volumes/owner/uid/frozen").write_text(str(tmp_path / "pod"))
    for state in ("staged", "swapping"):
        (tmp_path / f"volumes/target/{state}.json").write_text(json.dumps({"state": state, "path": f"{tmp_path}/db"}))
    (tmp_path / "volumes/target/damaged.json").write_text("{")

    assert len(job.VolumesJob().remove()) == 2
    assert (tmp_path / "pod/cgroup.freeze").read_text() == "0"
    assert [path.name for path in tmp_path.glob(".kairos-*")] == [".kairos-restore-swapping"]
    assert not job.VolumesJob().remove()


def test_uninstall_finds_the_records_in_a_state_directory_of_the_users_choice(tmp_path):
    marker = tmp_path / "volumes/owner/claim/frozen"
    marker.parent.mkdir(parents=True)
    marker.write_text(str(tmp_path / "pod"))
    (tmp_path / "pod").mkdir()
    (tmp_path / "pod/cgroup.freeze").write_text("1")
    job.VolumesJob().remove_with_state(tmp_path)
    assert (tmp_path / "pod/cgroup.freeze").read_text() == "0"
