"""A file is created or replaced completely, or not at all."""

import errno
import os
import stat

import pytest

from kairos_core.host.files import write_whole
from kairos_sdk.host.files import create_file, read_or_empty, replacing, write_file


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


def replace_with(path, content):
    with replacing(path) as draft:
        draft.write_bytes(content)


@pytest.mark.parametrize("write", [write_whole, write_file, create_file, replace_with])
def test_the_content_is_synced_before_the_file_appears_and_the_directory_afterwards(write, tmp_path, monkeypatch):
    synced = []

    def record(descriptor):
        status = os.fstat(descriptor)
        synced.append(("directory" if stat.S_ISDIR(status.st_mode) else status.st_size, (tmp_path / "file").exists()))

    monkeypatch.setattr(os, "fsync", record)
    write(tmp_path / "file", b"new")
    assert synced == [(3, False), ("directory", True)]


def test_an_interrupted_replacement_leaves_no_draft(tmp_path):
    def interrupt():
        with replacing(tmp_path / "file") as draft:
            draft.write_text("half")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        interrupt()
    assert list(tmp_path.iterdir()) == []
