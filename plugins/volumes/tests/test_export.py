"""Exports backups from a fake agent into a real directory."""

import hashlib
from types import SimpleNamespace

import pytest
from kairos_volumes.catalog.backups import Backup
from kairos_volumes.cli.export import _export, exported_backups
from kairos_volumes.record import format_files

from kairos_core import ControlError
from kairos_sdk.blobs.store import Blob
from plugins.volumes.tests.records import signed_record


def export(repository, config, pack, **fields):
    """Export a backup with these two files, and return its record."""
    contents = {}

    def blob_of(content):
        contents[digest := hashlib.sha256(content).hexdigest()] = content
        return Blob(digest, len(content))

    files = {"config": blob_of(config), f"data/{blob_of(pack).digest}": blob_of(pack)}
    record = signed_record(files=blob_of(format_files(files)), **fields)
    api = SimpleNamespace(post=lambda *_: {"done": True}, download=lambda route, digest, size: [contents[digest]])
    _export(SimpleNamespace(api=api, unreachable=set()), Backup(record, {}), repository)
    return record


def test_a_backup_with_another_config_cannot_make_an_export_unreadable(tmp_path):
    records = {export(tmp_path, b"config", b"first"), export(tmp_path, b"config", b"second")}
    with pytest.raises(ControlError, match="Export to another directory"):
        export(tmp_path, b"forged", b"third")
    assert (tmp_path / "config").read_bytes() == b"config"
    assert {file.read_bytes() for file in tmp_path.glob("data/*/*")} == {b"first", b"second"}
    assert set(exported_backups(tmp_path, "default/db")) == records


def test_the_backup_of_a_group_has_the_same_file_names_as_any_other(tmp_path):
    name = export(tmp_path, b"config", b"pack", group="abcd1234").digest[:8]
    assert sorted(file.name for file in tmp_path.glob("kairos/*")) == [f"{name}.json", f"{name}.list"]
