"""ForkCall runs a function in a child process and returns only its result, exception or exit status."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from pydantic import BaseModel

from kairos_core import ConfigError, KairosError
from kairos_sdk.host.fork_call import ForkCall


def test_the_return_value_of_the_child_reaches_the_parent() -> None:
    assert ForkCall(lambda: {"pid": [1, 2]}).result() == {"pid": [1, 2]}


def test_the_function_runs_in_another_process() -> None:
    assert ForkCall(os.getpid).result() != os.getpid()


def test_the_function_runs_in_this_process_if_the_fork_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    def fork() -> int:
        raise BlockingIOError("too many processes")

    monkeypatch.setattr(os, "fork", fork)
    assert ForkCall(os.getpid).result() == os.getpid()


def test_two_calls_run_concurrently_and_return_large_results() -> None:
    first, second = ForkCall(lambda: b"1" * 3_000_000), ForkCall(lambda: b"2" * 3_000_000)
    assert (len(second.result()), len(first.result())) == (3_000_000, 3_000_000)


class OfPydantic(BaseModel):
    size: int


def test_pydantic_plugin_settings_can_be_returned_from_the_child() -> None:
    assert ForkCall(lambda: {"p2p.x": OfPydantic(size=3)}).result() == {"p2p.x": OfPydantic(size=3)}


def refuse() -> None:
    raise ConfigError("a.yaml, line 3: p2p is wrong")


def test_a_kairos_error_in_the_child_is_raised_unchanged() -> None:
    with pytest.raises(ConfigError, match=r"^a\.yaml, line 3: p2p is wrong$") as caught:
        ForkCall(refuse).result()
    assert not hasattr(caught.value, "__notes__")


def stumble() -> None:
    raise ZeroDivisionError("a defect")


def test_an_unexpected_exception_includes_the_traceback_of_the_child() -> None:
    with pytest.raises(ZeroDivisionError) as caught:
        ForkCall(stumble).result()
    assert "in stumble" in caught.value.__notes__[0]


def test_a_killed_child_raises_an_error_that_names_the_signal() -> None:
    with pytest.raises(KairosError, match="killed by signal 9"):
        ForkCall(lambda: os.kill(os.getpid(), signal.SIGKILL)).result()


def test_a_result_that_cannot_be_pickled_raises_an_error() -> None:
    with pytest.raises(TypeError, match="cannot pickle 'generator'"):
        ForkCall(lambda: (yield)).result()


def test_the_cleanup_code_of_the_parent_does_not_run_in_the_child() -> None:
    code = (
        "import atexit, sys; from kairos_sdk.host.fork_call import ForkCall\n"
        "atexit.register(print, 'end'); sys.stdout.write('waits ')\n"
        "try: ForkCall(lambda: sys.exit(3)).result()\n"
        "except Exception as error: print(error)\n"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.count("waits") == done.stdout.count("end\n") == 1
    assert "(exit code 1)" in done.stdout


def test_modules_imported_by_the_child_are_not_loaded_in_the_parent(tmp_path: Path) -> None:
    (tmp_path / "never_seen_here.py").write_text("VALUE = 7")

    def work() -> int:
        sys.path.insert(0, str(tmp_path))
        return int(__import__("never_seen_here").VALUE)

    assert ForkCall(work).result() == 7
    assert "never_seen_here" not in sys.modules


def test_a_call_leaks_no_descriptor_or_child_process() -> None:
    children = Path("/proc/thread-self/children")  # also lists zombies, and the servers that other tests share
    earlier = set(children.read_text().split())
    before = os.listdir("/proc/self/fd")
    ForkCall(lambda: None).result()
    with pytest.raises(ConfigError):
        ForkCall(refuse).result()
    assert os.listdir("/proc/self/fd") == before
    assert set(children.read_text().split()) <= earlier
