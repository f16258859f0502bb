"""What restic's output says about a backup."""

import json
import random

import pytest
from kairos_volumes.restic.output import summary_of, touched_paths

from kairos_sdk.errors import OperationError

SUMMARY = {"message_type": "summary", "total_bytes_processed": 1}
VANISHED = "lstat /data/tmp: no such file or directory"


def error(message):
    return {"message_type": "error", "error": {"message": message}, "during": "archival"}


def log_of(directory, *messages):
    (directory / "log").write_text("".join(f"{json.dumps(each)}\n" for each in messages))
    return directory / "log"


def test_files_that_have_vanished_do_not_make_a_backup_incomplete(tmp_path):
    assert summary_of(log_of(tmp_path, error(VANISHED), SUMMARY), "backup", 3) == SUMMARY


def test_an_unreadable_file_is_found_among_many_that_have_vanished(tmp_path):
    log = log_of(tmp_path, error("read /data/db: input/output error"), *[error(VANISHED)] * 1000, SUMMARY)
    assert summary_of(log, "backup", 3)["unreadable"] == "read /data/db: input/output error"


def test_an_incomplete_backup_without_a_reason_stays_incomplete(tmp_path):
    assert summary_of(log_of(tmp_path, SUMMARY), "backup", 3)["unreadable"] == "exit code 3"


@pytest.mark.parametrize("seed", range(5))
def test_any_output_of_a_failure_gives_one_printable_error(tmp_path, seed):
    draw = random.Random(seed)
    pieces = [
        b"\n",
        b"\xff",
        b"[" * 5000,
        b'{"message_type":"error"}',
        b'{"message_type":"verbose_status"}',
        b"\x1b",
        b"1",
    ]
    for _ in range(50):
        (tmp_path / "log").write_bytes(b"".join(draw.choices(pieces, k=draw.randrange(20))))
        assert all(isinstance(each.name, str) for each in touched_paths(tmp_path / "log"))
        with pytest.raises(OperationError, match=r"^restic restore failed: ") as failure:
            summary_of(tmp_path / "log", "restore", 1)
        assert str(failure.value).isprintable()
