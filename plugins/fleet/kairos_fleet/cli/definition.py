"""The command `kairos cluster definition`."""

from __future__ import annotations

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import format_columns, print_json, printable
from kairos_fleet.client.rollouts import RolloutClient
from kairos_fleet.definition.record import Definition
from kairos_sdk.errors import OperationError


@click.command("definition")
@api_option
@json_option
def definition(api: str | None, as_json: bool) -> None:
    """Show what every machine of the cluster should run, and where a machine differs."""
    client = RolloutClient(ApiClient(api))
    found = Definition.from_json(client.definition)
    if found is None or not found.number:
        raise OperationError(
            "the cluster has no definition until a master with a current agent is ready. See: kairos status"
        )
    if as_json:
        print_json({**found.to_json(), "differences": client.differences})
        return
    release = found.kubernetes
    names = {str(each.peer): each.name for each in client.machines()}
    rows = [
        ("number", str(found.number)),
        ("cluster UID", found.uid or "unknown"),
        ("Kubernetes", f"{release.engine} {release.version}" if release else "unknown"),
        ("Kairos", found.agent or "unknown"),
        ("applied settings", "see: kairos apply --dry-run" if found.settings else "none"),
        *((name, each.shown) for name, each in sorted((found.shared or {}).items())),
    ]
    click.echo(format_columns(("PART", "VALUE"), rows))
    for each in client.differences:
        click.echo(
            printable(f"{names.get(each['peer'], each['peer'])}: {each['problem']}. To fix it: {each['remedy']}")
        )
