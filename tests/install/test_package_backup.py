import subprocess
import sys

import pytest

KILLED = """
import signal, sys
from importlib.metadata import distributions
from pathlib import Path
from kairos_app.cli.interruption import interrupt_on_termination
from kairos_app.install.package_backup import restored_on_error

number = signal.Signals[sys.argv[1]]
signal.signal(number, signal.SIG_DFL)
interrupt_on_termination()
with restored_on_error(lambda: distributions(path=["."]), Path()):
    Path("acme.py").unlink()
    signal.raise_signal(number)
"""


@pytest.mark.parametrize("name", ["SIGTERM", "SIGHUP"])
def test_a_change_that_a_signal_ends_is_undone(tmp_path, name):
    (tmp_path / "acme.py").write_text("old")
    (tmp_path / "acme-1.dist-info").mkdir()
    (tmp_path / "acme-1.dist-info/RECORD").write_text("acme.py,,\n")
    done = subprocess.run([sys.executable, "-c", KILLED, name], cwd=tmp_path, capture_output=True, check=False)
    assert b"KeyboardInterrupt" in done.stderr
    assert (tmp_path / "acme.py").read_text() == "old"
    assert not list(tmp_path.glob(".backup.*"))
