from typing import Any

import pytest

from kairos_core.agent.loop_watchdog import LoopWatchdog
from kairos_core.registry import loader
from kairos_core.registry.registry import load_plugins

BLOCKING = """
    import time

    async def poll(warnings):
        while not warnings:
            {}
"""


@pytest.mark.parametrize("statement", ["time.sleep(0.01)", "pass"])
async def test_a_plugin_that_blocks_the_loop_is_named_meanwhile(install: Any, caplog: Any, statement: str) -> None:
    [point] = install("acme-ups", BLOCKING.format(statement))
    warnings: list[str] = []
    await LoopWatchdog(warnings, interval=0.1).watch(point.load().poll(warnings))
    [warning] = warnings
    assert warning.startswith("the plugin acme-ups has blocked the agent")
    assert "It is in acme_ups.poll:" in caplog.text


def test_a_plugin_that_hangs_at_import_is_named_meanwhile(install, caplog, monkeypatch, tmp_path):
    source = f"import os\nwhile not os.path.exists('{tmp_path}/named'): pass"
    monkeypatch.setattr(loader, "SLOW_LOAD", 0.01)
    monkeypatch.setattr(caplog.handler, "flush", (tmp_path / "named").touch)
    load_plugins(found=install("acme-ups", source))
    assert "the plugin acme-ups is still loading" in caplog.text
