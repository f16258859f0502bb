"""Makes kubectl work on the administrator's machine, and tells the user what keeps it connected."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import shutil
import time
from collections.abc import Awaitable, Callable
from hashlib import sha256
from typing import Any

import click

from kairos_app.cli.output import printable
from kairos_deploy.bridge import Bridge
from kairos_deploy.processes import KAIROS, DeployError, own_command, run

CONNECT_TIMEOUT = 90.0
"""Seconds for the bridge to reach a ready cluster. Finding it through the DHT may take a minute."""

SILENCE = 15.0
"""Seconds after which a step that keeps failing shows its error, although it may still succeed."""

_THROUGH_BRIDGE = "kubectl reaches the cluster through `kairos bridge`"


class _NameTakenError(DeployError):
    """The user's kubeconfig has another cluster under this name."""


class _UnusableFileError(DeployError):
    """The user's kubeconfig cannot be changed, so trying again will not help."""


_MERGE_ERRORS: dict[str, type[DeployError]] = {"name_taken": _NameTakenError, "unusable_file": _UnusableFileError}


async def wait_for_bridge(bridge: Bridge, cluster_id: str) -> None:
    """Wait until `kairos bridge` knows the cluster. Raises DeployError."""
    await _retry(lambda: _check_connected(bridge, cluster_id))


async def set_up_kubectl(bridge: Bridge, cluster_id: str, mode: str | None) -> str:
    """Add the cluster to the user's kubeconfig, and return the name of its context. Raises DeployError.

    `mode` says how `kairos bridge` keeps running. If it is None, the bridge starts on demand.
    """
    merged = await _retry(lambda: _merge(bridge, cluster_id))
    context: str = merged["context"]
    result = f"kubectl uses the context {context!r} now."
    if merged.get("is_current") is False:
        result = f"kubectl keeps its context. To switch: kubectl config use-context {shlex.quote(context)}"
    click.echo(printable(f"Kubeconfig: merged into {merged['file']}; {result}"))
    if mode == "background" and bridge.is_on_demand:
        await bridge.stop()
        await bridge.start(stays=True)
    if mode == "service" and not bridge.is_service:
        await bridge.install_service()
    return context


async def check_kubectl(bridge: Bridge, context: str, mode: str | None) -> None:
    """List the Nodes with kubectl, and stop the bridge if it should not stay. Raises DeployError."""
    needs_bridge = await bridge.carries_kubectl()
    if shutil.which("kubectl"):
        click.echo(f"\n{await _retry(lambda: _list_nodes(context))}\n")
    else:
        click.echo("kubectl is not installed on this machine. Install it, then run: kubectl get nodes")
    if mode == "none" or (mode is None and bridge.is_new and not needs_bridge):
        await bridge.stop()
    click.echo(await _describe(bridge, mode) if needs_bridge else "kubectl connects directly, and needs no bridge.")


async def _check_connected(bridge: Bridge, cluster_id: str) -> None:
    if await bridge.cluster_id() != cluster_id:
        raise DeployError(
            "the cluster is ready, but this machine cannot reach it. Allow TCP and UDP port 7373 from here to a node, "
            "or add a relay to p2p.relays. Then run the command again."
        )


async def _merge(bridge: Bridge, cluster_id: str) -> dict[str, Any]:
    """Add the cluster to the user's kubeconfig under its name, or under its id if that name is taken."""
    try:
        return await _merge_with(bridge)
    except _NameTakenError:
        status = await bridge.status()
        network_id = status["network_id"] if status else ""
        # A master has chosen the id, which must not be the name of another context.
        is_usual = re.fullmatch(rf"{re.escape(network_id)}-[0-9a-f]{{12}}", cluster_id)
        name = cluster_id if is_usual else f"{network_id}-{sha256(cluster_id.encode()).hexdigest()[:12]}"
        return await _merge_with(bridge, f"--context={name}")


async def _merge_with(bridge: Bridge, *options: str) -> dict[str, Any]:
    """Run `kairos get-kubeconfig --merge`, and return its result. Raises DeployError."""
    command = ("get-kubeconfig", "--merge", "--switch-if-first", "--json", f"--api={bridge.api}", *options)
    output = await run((*KAIROS, *command))
    try:
        result: dict[str, Any] = json.loads(output.stdout)
    except ValueError:  # it has failed before the merge
        raise DeployError(output.reason) from None
    if "error" in result:
        raise _MERGE_ERRORS.get(result["error"]["code"], DeployError)(output.reason)
    return result


async def _list_nodes(context: str) -> str:
    command = ["kubectl", "get", "nodes", f"--context={context}", "--request-timeout=20s"]
    output = await run(command, timeout=CONNECT_TIMEOUT)
    if output.code:
        raise DeployError(
            f"the cluster is ready, but kubectl get nodes fails: {output.reason}. See: {own_command('doctor')}"
        )
    return "\n".join(map(printable, output.stdout.splitlines()))


async def _describe(bridge: Bridge, mode: str | None) -> str:
    if bridge.is_service:
        stop = shlex.join([*bridge.systemctl, "disable", "--now", bridge.unit])
        text = f"runs as a service. To stop it: {stop}"
    elif not bridge.is_on_demand and await bridge.status():
        text = "you have started."
    elif mode == "background":
        text = "runs in the background until you log out, and then starts on demand."
    else:
        text = "starts on demand."
    return f"{_THROUGH_BRIDGE}, which {text}\nTo open the dashboard: {bridge.shell_command('dashboard')}"


async def _retry[T](attempt: Callable[[], Awaitable[T]]) -> T:
    start = time.monotonic()
    is_silent = True
    while True:
        try:
            return await attempt()
        except DeployError as error:
            waited = time.monotonic() - start
            if waited > CONNECT_TIMEOUT or isinstance(error, _UnusableFileError):
                raise
            if is_silent and waited > SILENCE:
                is_silent = False
                click.echo(f"Still trying: {printable(str(error))}")
        await asyncio.sleep(1)
