"""Chooses the files that `kairos validate`, `kairos config` and `kairos plan` read if the user names none."""

from __future__ import annotations

from collections.abc import Callable

import click

from kairos_app.api.clusters import selected_cluster
from kairos_app.cli.local_commands import HAS_CLUSTER_OPTION
from kairos_core.host.files import read_documents


def own_or_selected(read_own: Callable[[], list[tuple[str, str]]]) -> list[tuple[str, str]]:
    """Return this machine's files. If it has none, or with --cluster, return the cluster's. Raises ConfigError."""
    context = click.get_current_context(silent=True)
    has_option = context is not None and HAS_CLUSTER_OPTION in context.meta
    if not has_option and (documents := read_own()):
        return documents
    if (cluster := selected_cluster()) is None:
        return []
    click.echo(f"Using {cluster.file}", err=True)
    return read_documents([cluster.file])
