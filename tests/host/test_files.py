"""Which configuration files are read, in which order, and the errors for unreadable ones."""

import os
from pathlib import Path

import pytest

from kairos_core.errors import ConfigError
from kairos_core.host.files import read_documents
from kairos_core.system.files import is_present


def test_a_file_that_cannot_be_examined_does_not_count_as_missing(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert is_present(tmp_path / "file")
    assert not is_present(tmp_path / "missing")
    assert not is_present(tmp_path / "file/below")
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(OSError, match="levels of symbolic links"):
        is_present(tmp_path / "loop")


def test_configuration_files_in_a_directory_are_read_in_name_order(tmp_path: Path) -> None:
    for name in ("90_b.yaml", "10_a.yml", "cloud-config", "notes.txt", ".hidden.yaml"):
        (tmp_path / name).write_text(name)
    (tmp_path / "50_dir.yaml").mkdir()
    documents = read_documents([tmp_path])
    assert documents == [(str(tmp_path / name), name) for name in ("10_a.yml", "90_b.yaml", "cloud-config")]


def test_explicit_paths_are_read_in_the_given_order(tmp_path: Path) -> None:
    (tmp_path / "b").write_text("1")
    (tmp_path / "a").write_text("2")
    assert [text for _, text in read_documents([tmp_path / "b", tmp_path / "a"])] == ["1", "2"]


def test_missing_default_configuration_directories_are_ignored(tmp_path: Path) -> None:
    there = tmp_path / "there"
    there.mkdir()
    (there / "x.yaml").write_text("a: 1")
    assert read_documents(defaults=[tmp_path / "missing", there]) == [(str(there / "x.yaml"), "a: 1")]
    assert read_documents(defaults=[tmp_path / "missing"]) == []


def test_a_byte_order_mark_is_stripped(tmp_path: Path) -> None:
    (tmp_path / "x").write_bytes(b"\xef\xbb\xbfa: 1")
    assert read_documents([tmp_path / "x"])[0][1] == "a: 1"


def test_a_missing_config_file_is_an_error_if_the_user_specified_it(tmp_path: Path) -> None:
    with pytest.raises(
        ConfigError, match=r"the file .*/x cannot be read: No such file or directory\. Check the path\."
    ):
        read_documents([tmp_path / "x"])


def test_the_error_for_a_binary_file_gives_the_line(tmp_path: Path) -> None:
    (tmp_path / "x").write_bytes(b"ab\xff")
    with pytest.raises(ConfigError, match="is not UTF-8 text: line 1 has an invalid byte"):
        read_documents([tmp_path / "x"])


def test_an_oversized_file_is_rejected_without_reading_all_of_it(tmp_path: Path) -> None:
    with (tmp_path / "x").open("wb") as stream:
        os.truncate(stream.fileno(), 1 << 40)
    with pytest.raises(ConfigError, match="has more than 1048576 bytes"):
        read_documents([tmp_path / "x"])


def test_a_file_that_cannot_be_opened_gives_a_config_error(tmp_path: Path) -> None:
    (tmp_path / "loop").symlink_to(tmp_path / "loop")
    with pytest.raises(ConfigError, match="cannot be read: Too many levels of symbolic links"):
        read_documents([tmp_path / "loop"])
