"""Prints the Kairos packages and the libraries that `kairos start` has loaded when its node is about to run.

`test_lean.py` compares the output with `idle_agent.txt`, so that each new one shows in review. The list is the same
on every machine and Python version. So it ends before the node runs, when imports start to depend on privileges, the
LAN and the init system. It also omits the standard library, and libraries that only other libraries import.
"""

import re
import sys
import tempfile
from pathlib import Path

from kairos_app.cli import kairos
from kairos_app.control.agent_control import AgentControl
from kairos_core.agent.agent import Node
from kairos_core.crypto.token import format_token, new_token

ROOT = Path(__file__).parent.parent

LARGE_PARTS = {"cryptography.x509", "urllib.request"}
"""Modules that are listed by themselves if they are loaded, because each costs megabytes."""


def libraries() -> set[str]:
    """Return the top-level packages outside the standard library that Kairos imports anywhere."""
    sources = (*ROOT.glob("kairos_*/**/*.py"), *ROOT.glob("plugins/*/kairos_*/**/*.py"))
    pattern = re.compile(r"^ *(?:lazy )?(?:from|import) (\w+)", re.MULTILINE)
    return {name for path in sources for name in pattern.findall(path.read_text())} - sys.stdlib_module_names


async def print_packages(node: Node, serve: object) -> None:
    AgentControl(node)
    ours = {name for name in sys.modules if name.startswith("kairos_")}
    packages = {name for name in ours if hasattr(sys.modules[name], "__path__")}
    others = sys.modules.keys() & (libraries() | LARGE_PARTS)
    print("# The packages that an idle agent loads. To update: ./run python tests/idle_agent.py > tests/idle_agent.txt")
    print(*sorted(packages | others), sep="\n")


if __name__ == "__main__":
    Node.run = print_packages
    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "config.yaml")
        token = format_token(new_token(min))
        config.write_text(f"#cloud-config\np2p:\n  network_token: {token}\n  vpn: {{firewall: true}}\n")
        kairos(["start", "-c", str(config), "--state", f"{directory}/state", "--run-dir", f"{directory}/run"])
