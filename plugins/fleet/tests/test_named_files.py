"""The files that settings name: what a backup contains, and where a restore writes."""

import json
import os
from dataclasses import asdict
from pathlib import Path

import pytest
from kairos_fleet.backup.record import MAX_OMITTED, describe_omitted
from kairos_fleet.definition import named_files
from kairos_fleet.definition.named_files import NamedFile, add_to_backup, changes, find, put_back, read_list

from kairos_sdk.errors import OperationError

MEMBER = "kairos-file-0-x"


def found(*paths):
    return find(map(str, paths), lambda path: path.endswith("generated.crt"))


@pytest.fixture
def backup(tmp_path):
    (tmp_path / "backup").mkdir()
    (tmp_path / "backup" / MEMBER).write_text("theirs")
    return tmp_path / "backup"


def test_files_that_a_configuration_names_are_found_too(tmp_path):
    (tmp_path / "admission.json").write_text(json.dumps({"plugins": [{"kubeConfigFile": f"{tmp_path}/hook.yaml"}]}))
    (tmp_path / "hook.yaml").write_text("client-key: hook.key\nclient-certificate: generated.crt\npath: hook.yaml")
    for name in ("hook.key", "generated.crt", "unrelated.key"):
        (tmp_path / name).write_text("key")
    result = found(tmp_path / "admission.json")
    assert [Path(path).name for path in result.contents] == ["admission.json", "hook.yaml", "hook.key"]
    assert not result.omitted
    assert list(found(f"{tmp_path}/").contents) == [str(tmp_path)]
    assert str(tmp_path / "unrelated.key") in found(tmp_path).contents


def test_what_cannot_be_included_is_named_with_the_reason(tmp_path, monkeypatch):
    monkeypatch.setattr(named_files, "MAX_SIZE", 1000)
    (tmp_path / "kms.yaml").write_text("kms:\n  endpoint: unix:///run/kms.sock\n  # endpoint: unix:///run/old.sock")
    (tmp_path / "huge").write_bytes(bytes(1001))
    os.mkfifo(tmp_path / "pipe")
    omitted = found(*(tmp_path / name for name in ("kms.yaml", "huge", "pipe", "gone"))).omitted
    assert {Path(path).name: reason for path, reason in omitted.items()} == {
        "kms.sock": "a socket",
        "huge": "larger than 1.0 kB",
        "pipe": "not a regular file",
        "gone": "missing",
    }
    text = describe_omitted({f"/{number}{'é' * 300}": "missing" for number in range(9)} | omitted)
    assert len(json.dumps(text)) <= MAX_OMITTED
    assert text.endswith("more")


def test_a_file_from_a_private_directory_comes_back_private(tmp_path, backup):
    (tmp_path / "keys").mkdir(0o700)
    (key := tmp_path / "keys/key.yaml").write_text("secret")
    files, omitted = add_to_backup(found(key), backup)
    key.unlink()
    [file] = changes(read_list([*map(asdict, files)], backup), backup, ())
    put_back(file, backup, key)
    assert (key.read_text(), key.stat().st_mode & 0o777, omitted) == ("secret", 0o600, {})
    assert not changes(files, backup, ())


def test_only_a_file_of_this_machines_settings_is_replaced_and_the_old_one_is_kept(tmp_path, backup):
    (path := tmp_path / "key.yaml").write_text("ours")
    file = NamedFile(path=str(path), member=MEMBER)
    with pytest.raises(OperationError, match="Move this machine's file away"):
        changes([file], backup, ())
    put_back(*changes([file], backup, [str(path)]), backup, path)
    assert [each.read_text() for each in sorted(tmp_path.glob("key.yaml*"))] == ["theirs", "ours"]


@pytest.mark.parametrize(
    "path",
    [
        "/etc/cron.d/job",
        "/etc/netplan/new.yaml",
        "/etc/kairos/more.yaml",
        "/etc/kubernetes/manifests/pod.yaml",
        "/etc/rancher/k3s/config.yaml.d/more.yaml",
        "/home/someone/.ssh/more.pub",
        "/usr/local/bin/program",
    ],
)
def test_a_backup_creates_no_file_on_which_another_program_acts(backup, path):
    with pytest.raises(OperationError, match="does not write there"):
        changes([NamedFile(path=path, member=MEMBER)], backup, ())


def test_a_link_does_not_lead_into_a_protected_directory(tmp_path, backup):
    (tmp_path / "manifests").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "manifests")
    with pytest.raises(OperationError, match="does not write there"):
        changes([NamedFile(path=f"{tmp_path}/link/pod.yaml", member=MEMBER)], backup, ())


@pytest.mark.parametrize(
    "value",
    [
        7,
        ["text"],
        [{"path": 1}],
        [{"path": "a.yaml"}],
        [{"path": "/etc/kubernetes/../a.yaml"}],
        [{"path": "//etc/a.yaml"}],
        [{"path": "/etc/a\0.yaml"}],
        [{"path": "/etc/a.yaml", "member": "../identity"}],
    ],
)
def test_an_invalid_list_of_files_is_refused(backup, value):
    with pytest.raises(OperationError, match="damaged"):
        read_list(value, backup)
