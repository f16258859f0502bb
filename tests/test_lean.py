"""Long-running processes and quick commands do not import large modules that they do not need."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

IDLE_AGENT = Path(__file__).with_name("idle_agent.py")

NOT_IMPORTED = (
    "pydantic",
    "pydantic_core",
    "cryptography.x509",
    "prometheus_client",
    "urllib.request",
    "urllib3",
    "dns",
)

GOSSIP = "import kairos_testing.gossiper, kairos_transport_tls"


def loaded(code: str) -> set[str]:
    """Return the modules that are loaded after some code has run in an interpreter of its own."""
    code += "\nimport sys; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return set(done.stdout.split())


def test_gossip_imports_neither_pydantic_nor_x509() -> None:
    modules = loaded(GOSSIP)
    assert "kairos_core.gossip.state_machine" in modules
    assert not modules & {*NOT_IMPORTED, "click", "starlette", "uvicorn", "sqlite3", "zeroconf"}


def test_an_idle_agent_loads_exactly_the_listed_packages() -> None:
    done = subprocess.run([sys.executable, IDLE_AGENT], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    found, listed = set(done.stdout.splitlines()), set(IDLE_AGENT.with_suffix(".txt").read_text().splitlines())
    changes = [f"{'+' if name in found else '-'} {name}" for name in sorted(found ^ listed)]
    assert not changes, (
        "\n".join(["The packages that every agent loads have changed:", *changes])
        + "\nImport a new package where it is used, unless an idle agent needs it. Then update the list:\n"
        "./run python tests/idle_agent.py > tests/idle_agent.txt"
    )


def test_the_status_command_does_not_search_for_plugins() -> None:
    modules = loaded("from kairos_app.cli import kairos; kairos(['status', '--help'], standalone_mode=False)")
    assert "kairos_app.api.client" in modules
    assert not modules & {"kairos_app.cli.plugins.plugin_commands", "asyncio", "cryptography", "pyroute2"}


@pytest.mark.parametrize("module", ["kairos_core.model", "kairos_core.settings", "kairos_core.crypto.token"])
def test_the_shared_data_type_modules_do_not_import_pydantic(module: str) -> None:
    assert not loaded(f"import {module}") & {"pydantic", "pydantic_core"}
