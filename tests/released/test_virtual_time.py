"""A plugin's test in virtual time that passed with 0.6.0 still passes, although its event loop waits for the disk.

tests/testing/virtual/test_fsync.py has the other side: the same wait fails a run of Kairos' own code.
"""

import runpy

import pytest

from kairos_testing.virtual import run

pytestmark = pytest.mark.simulation

SAVING = """
import asyncio
from pathlib import Path

from kairos_sdk.host.files import write_file

async def save():
    write_file(Path("/root/ups"), b"on mains")

async def scenario(lab):
    machine = await lab.add("node-1")
    await machine.call(lambda: asyncio.run(save()))
    return machine.path("/root/ups").read_text()
"""


def test_a_file_that_a_third_party_saves_on_the_loop_only_gets_a_warning(tmp_path, monkeypatch, capfd):
    (tmp_path / "kairos_job_ups.py").write_text(SAVING)
    monkeypatch.syspath_prepend(tmp_path)
    scenario = runpy.run_module("kairos_job_ups")["scenario"]
    assert run(scenario).result == "on mains"
    warning = capfd.readouterr().err
    assert 'kairos_job_ups.py", line 8, in save' in warning
    assert "an event loop on node-1 waits for fsync" in warning
