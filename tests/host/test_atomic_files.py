"""A file is created or replaced completely, or not at all."""

import errno
import os

import pytest

from kairos_sdk.host.files import create_file, read_or_empty, replacing


def test_a_new_file_is_private_and_replaces_no_other(tmp_path):
    create_file(tmp_path / "key", b"first")
    with pytest.raises(FileExistsError):
        create_file(tmp_path / "key", b"second")
    assert [(path.read_bytes(), path.stat().st_mode & 0o777) for path in tmp_path.iterdir()] == [(b"first", 0o600)]


def test_a_failed_replacement_keeps_the_old_file_and_leaves_no_draft(tmp_path, monkeypatch):
    def fail(_descriptor):
        raise OSError(errno.ENOSPC, "full")

    (tmp_path / "file").write_text("old")
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="full"), replacing(tmp_path / "file") as draft:
        draft.write_text("new")
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


def test_a_leftover_draft_is_not_followed_and_a_link_may_dangle(tmp_path):
    (tmp_path / ".link.new").symlink_to(tmp_path / "other")
    with replacing(tmp_path / "link") as draft:
        draft.symlink_to("missing")
    assert [os.readlink(path) for path in tmp_path.iterdir()] == ["missing"]
    assert read_or_empty(tmp_path / "link") == ""
