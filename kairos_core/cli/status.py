"""`kairos status` shows the state of this node and its network; `kairos uuid` prints the node's peer id."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import click

from kairos_core.api.client import ApiClient
from kairos_core.cli.options import api_option, json_option
from kairos_core.cli.output import format_columns, print_json, printable
from kairos_core.errors import ControlError

CABLE = "cable"
"""The `check` name of the summary when this machine is disconnected."""

STATE_DIRECTORY = Path("/var/lib/kairos")
WATCH_INTERVAL = 2.0
"""Seconds between updates of --watch."""


@click.command()
@api_option
@json_option
@click.option("--watch", is_flag=True, help="Keep updating the status until Ctrl-C.")
def status(api: str | None, as_json: bool, watch: bool) -> None:
    """Show the status of this node and its network."""
    client = ApiClient(api)
    if not watch:
        _show(client.get("status"), as_json)
        return
    try:
        _watch(client, as_json)
    except KeyboardInterrupt:
        return  # Ctrl-C ends --watch


def _watch(client: ApiClient, as_json: bool) -> None:
    shown = None
    while True:
        now = client.get("status")
        if now != shown:
            if as_json:
                print_json(now, indent=None)
            else:
                click.clear()
                _show(now, as_json)
            shown = now
        time.sleep(WATCH_INTERVAL)


def _show(status: dict[str, Any], as_json: bool) -> None:
    if as_json:
        print_json(status)
    else:
        click.echo(format_status(status))


def format_status(status: dict[str, Any]) -> str:
    """Format a status, as /api/v1/status returns it, as text."""
    me = status["me"]
    verdict = status.get("verdict", {"message": "", "remedy": ""})  # older agents do not report it
    facts = [
        ("node", f"{me['name']} ({me['peer']})"),
        ("summary", verdict["message"]),
        ("to do", verdict["remedy"]),
        ("network", status["network_id"]),
        ("phase", _phase(status)),
        ("cluster", _cluster(status)),
        *status.get("facts", {}).items(),  # older agents do not report them
        ("guarantee", status["guarantee"]),
        ("ledger", f"{status['entries']} entries, digest {status['digest']}"),
        ("NAT", status.get("nat", "")),  # older agents do not report it
        ("milestones", _milestones(status["milestones"])),
        *((name, _metrics(metrics)) for name, metrics in status["networks"].items()),
        ("dropped", ", ".join(f"{name} {count}" for name, count in sorted(status["drops"].items()) if count)),
    ]
    lines = [f"{name:<11} {printable(text)}" for name, text in facts if text]
    lines += [f"{'warning':<11} {printable(warning)}" for warning in status["warnings"]]
    return "\n".join([*lines, "", format_machines(status), *_paths(status)])


def _paths(status: dict[str, Any]) -> list[str]:
    """Return a table that shows how this node reaches each peer, and why. If all rows are alike, it has only one."""
    rows = [
        (machine["name"], " by ".join(filter(None, (machine["path"], machine["relayed_by"]))), machine["path_reason"])
        for machine in status["machines"]
        if machine.get("path")  # older agents do not report it
    ]
    if len(rows) > 1 and len({row[1:] for row in rows}) == 1:
        rows = [(f"{len(rows)} peers", *rows[0][1:])]
    return ["", format_columns(("TO", "PATH", "WHY"), rows)] if rows else []


def _phase(status: dict[str, Any]) -> str:
    phase, message = status["phase"], status["me"]["message"]
    if phase == "ready" and _is_cut_off(status):
        return "cut off: local workloads keep running"
    return f"{phase}: {message}" if message else str(phase)


def _is_cut_off(status: dict[str, Any]) -> bool:
    return bool(status.get("verdict", {}).get("check") == CABLE)


def _cluster(status: dict[str, Any]) -> str:
    name, generation = status["cluster_id"] or "none yet", status["generation"]
    return str(name) if generation == 1 else f"{name} (generation {generation})"


def format_machines(status: dict[str, Any]) -> str:
    """Format the machines of a status as a table."""
    rows = [
        (
            machine["name"] + (" *" if machine["peer"] == status["me"]["peer"] else ""),
            machine["peer"][-8:],
            machine["role"] or ("operator" if machine["kind"] == "operator" else ""),
            machine["address"],
            *_condition(machine, status),
        )
        for machine in status["machines"]
    ]
    return format_columns(("NODE", "PEER", "ROLE", "ADDRESS", "ENGINE", "ALIVE", "MESSAGE"), rows)


def _condition(machine: dict[str, Any], status: dict[str, Any]) -> tuple[str, str, str]:
    """Return three table cells for a machine: its Kubernetes state, whether it is reachable, and its status message.

    The last message of an unresponsive machine is out of date. A disconnected machine has no information about the
    others, and a disconnected worker cannot determine the state of its own Kubernetes either.
    """
    engine, message, is_cut_off = machine["engine"], machine["message"], _is_cut_off(status)
    unknown = "unknown" if engine else ""
    state = machine.get("state", engine)  # older agents do not report it
    if state == "removed":
        return "", "no", "removed from the cluster"
    if state == "no-master":
        return unknown, "yes", "no master serves the cluster"
    if machine["alive"]:
        engine = unknown if engine == "ready" and state != "ready" else engine
        return (unknown, "yes", "cut off") if is_cut_off and machine["role"] == "worker" else (engine, "yes", message)
    last = f"last message: {message}" if message else ""
    if is_cut_off:
        return unknown, "unknown", last
    return unknown, "no", "; ".join(filter(None, ("does not answer", last)))


def _metrics(metrics: dict[str, float]) -> str:
    return ", ".join(f"{name.replace('_', ' ')} {round(value, 6):.15g}" for name, value in metrics.items())


def _milestones(milestones: dict[str, float]) -> str:
    """Format the startup milestones, each with its time in seconds since the agent started."""
    started = milestones.get("started")
    if started is None:
        return ""
    later = sorted((when, name) for name, when in milestones.items() if name != "started")
    return ", ".join(f"{name} after {when - started:.1f} s" for when, name in later)


@click.command()
@api_option
@json_option
@click.option(
    "--state",
    type=click.Path(path_type=Path, file_okay=False),
    help=f"Read the identity from this state directory, not from the agent. If no agent runs: {STATE_DIRECTORY}.",
)
def uuid(api: str | None, as_json: bool, state: Path | None) -> None:
    """Print the peer id of this machine."""
    peer = _stored_peer(state) if state else _peer(api)
    if as_json:
        print_json({"peer": peer})
    else:
        click.echo(peer)


def _peer(api: str | None) -> str:
    """Return the peer id from the agent. If no agent is running and --api is not given, read the state directory."""
    try:
        return str(ApiClient(api).get("status")["me"]["peer"])
    except ControlError as error:
        if api or not (STATE_DIRECTORY / "identity").exists():
            raise
        try:
            return _stored_peer(STATE_DIRECTORY)
        except ControlError as second:
            raise ControlError(f"{error} And {second}") from None


def _stored_peer(directory: Path) -> str:
    from kairos_core.crypto.identity import Identity

    path = directory / "identity"
    try:
        seed = path.read_bytes()
    except OSError as error:
        advice = "The agent creates it when it first starts; reading it needs root."
        raise ControlError(f"cannot read the identity {path}: {error.strerror}. {advice}") from None
    if len(seed) != 32:
        raise ControlError(f"the identity {path} has {len(seed)} bytes, expected 32: restore it from a backup.")
    return str(Identity(seed).peer_id)
