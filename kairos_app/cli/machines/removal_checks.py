"""Checks a machine before a command removes it: whether the cluster needs it, and which volumes are on it.

The agent decides the first (`cluster.master_departure`). `loss_handlers` covers the backups that a machine holds.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Literal

import click

from kairos_app.api.client import ApiClient, NoAnswerError
from kairos_app.api.client_errors import AgentError
from kairos_app.cli.output import printable
from kairos_app.cli.plugins.plugin_commands import find_extensions, plugin_command_names
from kairos_app.cli.progress import confirm
from kairos_core.errors import ControlError, KairosError
from kairos_core.interfaces.extension import Extension

if TYPE_CHECKING:
    from kairos_app.cli.machines.drains import Drain

Removal = Mapping[str, Any]
"""The plan and the progress of a removal, as `api.node_removal.RemovalShape` describes them."""


def find_removal(client: ApiClient, peer: str) -> Removal | None:
    """Return the plan for a machine, or None if it has not joined or the agent has none.

    Raises ControlError if the agent does not answer.
    """
    try:
        return dict(client.get("machines", peer, "removal"))
    except AgentError, NoAnswerError:
        raise
    except ControlError:
        return None


def check_new_master(api: str | None, peer: str, name: str) -> None:
    """Raise KairosError if a plugin knows that a machine could not start as a master."""
    for extension in find_extensions(Extension.check_new_master):
        extension.check_new_master(api, peer, printable(name))


def master_refusal(removal: Removal | None, way: Literal["leave", "demote", "erase"]) -> str:
    """Return why a machine must stay a master, or "" if it may be given up in this way."""
    if removal is None or not removal["is_master"]:
        return ""
    return str(removal["master_refusals"][way])


def volume_lines(  # noqa: PLR0913 - the options are keyword-only
    client: ApiClient,
    node_name: str,
    effect: str,
    *,
    is_online: bool,
    offers_restore: bool = False,
    will_restore: bool = False,
) -> Iterator[str]:
    """Yield the plan's lines about the local volumes of a Node, and how to save their data."""
    import asyncio

    from kairos_app.cli.kubeconfig import fetch_kubeconfig
    from kairos_sdk.kubernetes.local_volumes import local_volumes

    try:
        if node_name and (volumes := asyncio.run(local_volumes(fetch_kubeconfig(client), node_name))):
            yield f"  - {effect}: {', '.join(volumes)}"
            if "volume" in plugin_command_names():
                if is_online:
                    yield "    To lose no write, first move each: kairos volume move NAMESPACE/CLAIM NODE"
                if will_restore:
                    yield "    Only those with a backup are restored, without the later writes."
                else:
                    yield "    Only those with a backup can be restored afterwards, without the later writes."
                if offers_restore and not will_restore:
                    yield "    --yes does so unasked, except with --no-wait."
    except KairosError:
        yield f"  - {effect}, if there are any. They cannot be listed from here; see: kubectl get pv"


def node_lines(client: ApiClient, removal: Removal, volumes: str = "leave its local volumes behind") -> Iterator[str]:
    """Yield the plan's lines about a machine's Node, its etcd member, and what happens to its `volumes`."""
    if removal["node"]:
        yield f"  - drain and delete its Kubernetes Node {removal['node']}"
        if removal["is_etcd_member"]:
            yield "  - remove its etcd member"
        yield from remaining_masters(removal)
        yield from volume_lines(client, removal["node"], volumes, is_online=removal["alive"])


def remaining_masters(removal: Removal) -> Iterator[str]:
    """Yield the plan's warning if etcd has two members without the machine."""
    if removal["is_etcd_member"] and removal["other_etcd_members"] == 2:
        yield "  - leave two masters. Until there is a third, the Kubernetes API stops if either one fails"
        yield "    One master is safer than two. To get to one or to three, run afterwards: kairos doctor"


def belongings(removal: Removal) -> Iterator[str]:
    """Yield the plan's lines about a machine's guests and old data."""
    if guests := removal["guests"]:
        yield f"  - end the VPN access of its guests: {', '.join(guests)}"
    if paths := removal["set_aside"]:
        yield f"  - erase the control plane data that was set aside on it: {', '.join(paths)}"


def find_drain(client: ApiClient, *nodes: str, ignore_budgets: bool) -> Drain:
    """Return the drain of these Nodes. Empty names are left out. Raises ControlError."""
    from kairos_app.cli.machines.drains import Drain

    return Drain(client, nodes, ignore_budgets=ignore_budgets)


def warn_of_erasure(client: ApiClient, removal: Removal | None) -> None:
    """Print what the cluster loses with a machine that is erased without a drain."""
    if removal is None:
        return
    if refusal := master_refusal(removal, "erase"):
        click.echo(printable(f"Warning: --force overrides this check: {refusal}"), err=True)
    volumes = volume_lines(client, removal["node"], "lose its local volumes", is_online=False)
    masters = () if refusal else remaining_masters(removal)  # without a quorum, no master remains in service
    if lines := [*masters, *belongings(removal), *volumes]:
        click.echo("\n".join(map(printable, ("Without the machine, the cluster will:", *lines))), err=True)


def confirm_on_terminal(question: str, *, yes: bool) -> None:
    """Ask like `confirm`, but only on a terminal: scripts may run the command without `--yes`."""
    if sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty():
        confirm(question, yes=yes)
