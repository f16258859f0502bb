"""Compares the selected cluster with this machine's own, for the commands that act on this machine."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from kairos_core.errors import ControlError, KairosError
from kairos_core.system import IS_LINUX
lazy from kairos_app.api.clusters import VARIABLE, all_clusters, known_clusters, selected_name

HAS_CLUSTER_OPTION = "kairos.has_cluster_option"
"""The key in click's `Context.meta` for the value of --cluster, which tells that from $KAIROS_CLUSTER."""


def check_selected_cluster(paths: Sequence[Path] = (), *, is_disruptive: bool = False) -> None:
    """Raise ControlError if --cluster names a cluster that this machine is not in. `paths` are those of --config.

    $KAIROS_CLUSTER is set for a whole shell, so it counts only for a command that `is_disruptive` to a node.
    """
    context = click.get_current_context(silent=True)
    has_option = context is not None and HAS_CLUSTER_OPTION in context.meta
    if not has_option and not is_disruptive:
        return

    from kairos_app.cli.bridges.local_agent import has_agent_identity

    name = selected_name()
    if name is None:
        return
    own = _own_network(paths)
    is_node = own is not None or has_agent_identity()
    if not has_option and not is_node:
        return
    cluster = known_clusters().get(name)
    if cluster is None or cluster.network() != own:
        advice = "omit --cluster" if has_option else f"unset {VARIABLE}"
        raise ControlError(
            f"this command acts only on this machine, which is not known to be in the cluster {name!r}. "
            f"Run it on a machine of that cluster. To run it here, {advice}"
        )


def select_by_network_id(context: click.Context) -> None:
    """Let --cluster be a network id, as in a notification, unless a cluster has that name. Raises ConfigError."""
    name = selected_name()
    if name in all_clusters():
        return
    matches = []
    for cluster in known_clusters().values():
        with suppress(KairosError):  # another cluster's file is invalid
            matches += [cluster.name] if cluster.network()[1] == name else []
    if len(matches) == 1:
        os.environ[VARIABLE] = matches[0]
    elif not matches and (own := _own_network(())) and own[1] == name:
        del os.environ[VARIABLE]
        del context.meta[HAS_CLUSTER_OPTION]


def _own_network(paths: Sequence[Path]) -> tuple[str, str] | None:
    """Return the network hash and the network id of this machine's agent, or else of its configuration."""
    if not IS_LINUX:
        return None

    from kairos_app.cli.bridges.local_agent import LocalAgent
    from kairos_app.doctor.config_summary import summarize_config
    from kairos_app.install.installer import installed_configs
    from kairos_core.host.files import read_documents

    agent = LocalAgent.find()
    status = agent.status if agent else None
    if status and status["me"]["kind"] == "node":
        return status["network_hash"], status["network_id"]
    try:
        summary = summarize_config(read_documents(paths or [Path(each) for each in installed_configs()]))
    except KairosError:
        return None
    return summary.network, summary.network_id
