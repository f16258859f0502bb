"""SIGHUP and SIGTERM let a command clean up, as Ctrl-C does."""

import os
import signal
import subprocess
import sys

import pytest

COMMAND = """
import asyncio, os, signal, sys, time
from pathlib import Path
from kairos_app.cli.interruption import interrupt_on_termination

signal.signal(signal.SIGHUP, signal.SIG_DFL)
signal.signal(signal.SIGINT, signal.SIG_IGN if sys.argv[1] == "background" else signal.default_int_handler)
interrupt_on_termination()
try:
    os.write(1, b"working\\n")  # after a call with keywords, Python would run the handler only when the sleep ends
    asyncio.run(asyncio.sleep(60)) if sys.argv[1] == "event loop" else time.sleep(60)
except KeyboardInterrupt:
    signal.raise_signal(signal.SIGHUP)
    print("cleaning up", flush=True)
    Path("clean").touch()
"""


@pytest.mark.parametrize(("name", "kind"), [("SIGHUP", "plain"), ("SIGTERM", "event loop"), ("SIGTERM", "background")])
def test_a_command_cleans_up_although_its_terminal_is_gone_and_a_second_signal_arrives(tmp_path, name, kind):
    window, terminal = os.openpty()
    with subprocess.Popen([sys.executable, "-c", COMMAND, kind], cwd=tmp_path, stdout=terminal) as command:
        os.close(terminal)
        with open(window, "rb") as output:
            assert b"working" in output.readline()
        command.send_signal(signal.Signals[name])
    assert command.returncode == 0
    assert (tmp_path / "clean").exists()
