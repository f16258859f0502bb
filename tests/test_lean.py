"""Long-running processes and quick commands do not import large modules that they do not need."""

from __future__ import annotations

import random
import subprocess
import sys
from pathlib import Path

import pytest

from kairos_core.crypto.token import format_token, new_token

TOKEN = format_token(new_token(random.Random(1).choice))

NOT_IMPORTED = ("pydantic", "pydantic_core", "cryptography.x509", "prometheus_client", "urllib.request", "dns")

GOSSIP = "import kairos_testing.gossiper, kairos_transport_tls"

AGENT = """
from kairos_app.cli.start import read_config
from kairos_core.agent.assembly import make_parts
from kairos_core.agent.agent import Node
from kairos_core.registry.registry import load_plugins
from pathlib import Path
plugins = load_plugins()
config = read_config(lambda: [("a.yaml", Path({file!r}).read_text())], plugins)
Node(config, plugins, Path({state!r}))
assert config.settings["p2p.transport"].port == 4711, config.settings
assert config.p2p.network_token.get_secret_value() == {token!r}
"""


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


def test_a_configured_agent_has_not_imported_pydantic(
    tmp_path: Path,
) -> None:
    file = tmp_path / "a.yaml"
    file.write_text(f"p2p:\n  network_token: {TOKEN}\n  transport: {{port: 4711}}\n")
    modules = loaded(AGENT.format(file=str(file), state=str(tmp_path / "state"), token=TOKEN))
    assert {"kairos_core.agent.agent", "kairos_transport_tls", "kairos_engine_k3s", "uvicorn"} <= modules
    assert not modules & set(NOT_IMPORTED)
    assert not modules & {"kairos_app.builtin.forward.server", "kairos_shares.sync", "kairos_fleet.fleet", "pyrage"}
    assert not modules & {"kairos_net_vpn.records.sealing", "kairos_net_wireguard.node", "kairos_engine_k0s.engine"}


def test_the_status_command_does_not_search_for_plugins() -> None:
    modules = loaded("from kairos_core.cli import kairos; kairos(['status', '--help'], standalone_mode=False)")
    assert "kairos_app.api.client" in modules
    assert not modules & {"kairos_app.cli.plugin_commands", "asyncio", "cryptography", "pyroute2"}


@pytest.mark.parametrize("module", ["kairos_core.model", "kairos_core.settings", "kairos_core.crypto.token"])
def test_the_shared_data_type_modules_do_not_import_pydantic(module: str) -> None:
    assert not loaded(f"import {module}") & {"pydantic", "pydantic_core"}
