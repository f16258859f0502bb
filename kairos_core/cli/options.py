"""Options that several commands share."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from kairos_core.api.client import ApiClient
from kairos_core.errors import ControlError

PLACES = "/etc/kairos, /usr/local/cloud-config and /oem"
"""The default directories of configuration files (`host.files.DEFAULT_DIRECTORIES`), for help texts."""

_F = TypeVar("_F", bound=Callable[..., Any])

api_option = click.option(
    "--api",
    metavar="ENDPOINT",
    help="Where the agent listens: unix:///PATH or http://HOST:PORT. "
    "Default: $KAIROS_API or $EDGEVPN_API, else /run/kairos/api.sock, else 127.0.0.1:8080.",
)

json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")

state_option = click.option(
    "--state",
    type=click.Path(path_type=Path),
    default=Path("/var/lib/kairos"),
    show_default=True,
    help="Directory of this node's identity and ledger.",
)


def config_option(help: str, envvar: str | None = None) -> Callable[[_F], _F]:
    """Return the `--config` option. It sets the parameter `paths` to a tuple, which is empty if no file is given.

    `help` should say what the files are used for, and which files are read by default.
    """
    path = click.Path(path_type=Path)
    return click.option("--config", "-c", "paths", multiple=True, type=path, envvar=envvar, help=help)


network_option = click.option(
    "--network-id",
    envvar=["KAIROS_NETWORK_ID", "EDGEVPN_NETWORK_ID"],
    metavar="ID",
    help="Fail unless the agent is in this network ($KAIROS_NETWORK_ID, $EDGEVPN_NETWORK_ID).",
)


def checked_network(client: ApiClient, wanted: str | None) -> str:
    """Return the id of the agent's network. Raises ControlError if `wanted` names a different network."""
    from kairos_core.config.values import network_id

    actual: str = client.get("status")["network_id"]
    if wanted and network_id(wanted) != actual:
        advice = "Omit --network-id, or select an agent of that network with --api."
        raise ControlError(f"the agent is in network {actual!r}, not {wanted!r}. {advice}")
    return actual
