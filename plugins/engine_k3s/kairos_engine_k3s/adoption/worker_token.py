"""Decides whether the agent token that Kairos has added to an adopted cluster ends with a hand-back. Blocks.

A server with an agent token admits no worker with the server's token. A worker that has joined does not notice that
until its certificate has expired. Source: k3s-io/k3s, pkg/daemons/control/deps/deps.go and pkg/agent/run.go.

So all machines must do the same: they drop the token if each has the server's from before the adoption, and otherwise
keep it. `kairos deploy` compares their `own_token_digest`, and then calls `plan_drop` on each.
"""

from __future__ import annotations

import hashlib

from kairos_core.system.files import is_present
from kairos_engine_k3s.adoption.first_command import read_first_command
from kairos_engine_k3s.adoption.record import Record
from kairos_engine_k3s.launch import AGENT_TOKEN, HOME, MEMORY
from kairos_engine_k3s.tokens import TokenState, password
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

_DROPS = f"{HOME.state}/drops-agent-token"
"""Keeps the decision for an interrupted hand-back, which can no longer ask the machines that are done."""


def own_token(disk: Disk) -> str:
    """Return the token that this machine has without Kairos' agent token, or "". Raises EngineError."""
    record = Record.read(disk)
    first = read_first_command(record, disk) if record else None
    if first is None or (first.subcommand == "server") != _is_server(disk):
        return ""
    if first.subcommand == "agent":
        file = first.value("token-file")
        return (disk.read(file) or "").strip() if file else first.value("token")
    tokens = _tokens(disk)
    is_users = bool(disk.environment().get(AGENT_TOKEN)) and not tokens.adds_agent_token
    return "" if is_users else tokens.written


def own_token_digest(disk: Disk) -> str | None:
    """Return a hash of `own_token`, "" without one, or None if Kairos does not run k3s here. Raises EngineError."""
    if not disk.state().running:
        return None
    token = own_token(disk)
    return token and hashlib.sha256(password(token).encode()).hexdigest()


def plan_drop(disk: Disk, *, drops: bool) -> None:
    """Record the decision for the whole cluster. Raises EngineError."""
    if drops:
        disk.write(File(_DROPS, ""))
    else:
        disk.remove(_DROPS)


def is_dropped(disk: Disk) -> bool:
    """Return True if this machine uses Kairos' agent token, and the hand-back ends that. Raises EngineError."""
    return is_present(disk.path(_DROPS)) and is_in_use(disk)


def is_in_use(disk: Disk) -> bool:
    """Return True if k3s has an agent token that the owner's files lack. Raises EngineError."""
    tokens = _tokens(disk)
    if _is_server(disk):
        return bool(tokens.adds_agent_token)
    return "::node:" in tokens.written and password(tokens.written) != password(own_token(disk))


def _is_server(disk: Disk) -> bool:
    return bool(disk.state().kubeconfig)


def _tokens(disk: Disk) -> TokenState:
    return TokenState.decode(disk.read(MEMORY))
