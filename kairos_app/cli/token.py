"""`kairos generate-token` and `kairos create-config`: create a network token."""

from __future__ import annotations

import secrets
import sys
from collections.abc import Iterable, Iterator
from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.options import json_option
from kairos_app.cli.output import make_stdout_private, print_result
from kairos_app.cli.progress import WholeSeconds
from kairos_core.crypto.token import VERSION_WITH_SECRETS, Terms, Token, format_token, new_token, parse_token
from kairos_core.model import PeerId

__all__ = ["new_cloud_config"]

INSTALL_STEP = "copy the file to /etc/kairos/kairos.yaml on each machine, and run there: sudo kairos install"
"""The advice that follows a new configuration file, where SSH is not used."""

GET_KUBECONFIG = "get-kubeconfig --merge --timeout 10m"
"""The arguments of the step after that. It waits while the machines download and start Kubernetes."""

_NEXT_STEPS = f"""\
Next: {INSTALL_STEP}
Then copy it to ~/.config/kairos/kairos.yaml on your laptop, and run: kairos {GET_KUBECONFIG}"""

_SMALLEST_FILE = """
Put the token into a file that only you can read:

  #cloud-config
  p2p:
    network_token: TOKEN
"""

_interval = click.argument("interval", type=WholeSeconds(1, 2**63 - 1), default=3600)
_nodes = click.option(
    "--nodes",
    type=click.IntRange(1, 1999),
    metavar="N",
    help="Expected number of nodes. The token then sets the quorum to N//2+1 votes for electing the "
    "first master, so a network of at most N nodes never forms two clusters.",
)


@click.command("generate-token", short_help="Print only a new token (upstream's form of init).")
@_interval
@_nodes
@json_option
def generate_token(interval: int, nodes: int | None, as_json: bool) -> None:
    """Generate a network token and print it. A terminal also gets the next steps, on standard error.

    Anyone who has the token can join the network. Its keys rotate every INTERVAL seconds (default 3600); the clocks of
    the nodes may differ by up to that interval.
    """
    token = _token(interval, nodes)
    text = format_token(token)
    quorum = token.kairos.quorum if token.kairos else None
    make_stdout_private()
    print_result({"token": text, "interval": interval, "quorum": quorum}, text, as_json=as_json)
    if sys.stderr.isatty() and not as_json:  # a script may read both streams as the token
        click.echo(f"{_SMALLEST_FILE}\n{_NEXT_STEPS}", err=True)


@click.command("create-config", short_help="Print a new cloud-config (upstream's form of init).")
@_interval
@_nodes
@click.option("--no-operator-key", is_flag=True, help="Use no operator key: anyone with the token has full control.")
@click.option("--approve", is_flag=True, help="Require approval of each machine with: kairos admit NODE")
@click.option(
    "--renew",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Print this cloud-config with the network's current secret, for new machines after a rotation.",
)
def create_config(interval: int, nodes: int | None, no_operator_key: bool, approve: bool, renew: Path | None) -> None:
    """Print a cloud-config with a new token. Give the same file to every machine.

    The keys of the token rotate every INTERVAL seconds (default 3600). The token includes the public operator key; a
    key is created if this machine has none. The file closes the Kubernetes ports to everything but the VPN, and sets
    a random VPN subnet that this machine does not use. With --nodes, the VPN and pod subnets are large enough.
    """
    from kairos_app.cli.operator_key import ensure_key

    if renew is not None:
        _print_renewed(renew)
        return
    if approve and no_operator_key:
        raise click.UsageError(
            "--approve cannot be used with --no-operator-key: approving machines needs an operator key."
        )
    token = _token(interval, nodes, None if no_operator_key else ensure_key().peer_id)
    if approve:
        token = replace(token, kairos=replace(token.kairos or Terms(), version=VERSION_WITH_SECRETS, approve=True))
    make_stdout_private()
    click.echo("\n".join(_config_lines(token, nodes or 1)))
    if sys.stderr.isatty():  # a script may take the recovery phrase from the last line
        click.echo(_NEXT_STEPS, err=True)


def new_cloud_config(nodes: int, avoid: Iterable[IPv4Network] = ()) -> str:
    """Return a new cloud-config, and print the operator key notice, as `kairos create-config --nodes` does.

    The VPN subnet overlaps neither this machine's routes nor the networks in `avoid`. Raises ConfigError.
    """
    from kairos_app.cli.operator_key import ensure_key
    from kairos_sdk.overlay.random_pool import local_routes, random_pool

    pool = random_pool(nodes, [*local_routes(), *avoid])
    return "\n".join(_config_lines(_token(3600, nodes, ensure_key().peer_id), nodes, pool)) + "\n"


def token_for_nodes(text: str, nodes: int) -> str:
    """Return a token of the same network with the quorum for another number of nodes. Raises ConfigError.

    All machines need the same quorum, so this is only for a cluster that starts again from nothing.
    """
    token = parse_token(text)
    return format_token(replace(token, kairos=replace(token.kairos or Terms(), nodes=nodes, quorum=nodes // 2 + 1)))


def _config_lines(token: Token, nodes: int, pool: IPv4Network | None = None) -> Iterator[str]:
    from kairos_core.cluster.addresses.address_pool import pod_network_for
    from kairos_core.net.vpn_settings import USUAL_VPN_PORT
    from kairos_sdk.overlay.random_pool import random_pool

    pool = pool or random_pool(nodes)
    token = replace(token, kairos=replace(token.kairos or Terms(), subnet=str(pool)))
    yield "#cloud-config\n"
    if pods := pod_network_for(nodes):
        yield "# Each node takes a /24 for its pods, so the default /16 ends at 256 nodes."
        yield "# With kubeadm or k0s, set this network as podSubnet or podCIDR instead."
        yield f"k3s:\n  args:\n    - --cluster-cidr={pods}\n"
    yield f"p2p:\n  network_token: {format_token(token)}"
    if token.kairos and token.kairos.nodes == 1:
        yield "  minimum_nodes: 1  # start alone"
    yield "  vpn:"
    yield f"    port: {USUAL_VPN_PORT}  # UDP; phones connect only if a machine's firewall admits it"
    yield f"    subnet: {pool}  # VPN addresses; the same on every node"


def _print_renewed(file: Path) -> None:
    from kairos_app.cli.configuration.renew_config import renewed_config

    context = click.get_current_context()
    if sum(context.get_parameter_source(name) is not click.core.ParameterSource.DEFAULT for name in context.params) > 1:
        raise click.UsageError(
            "--renew cannot be combined with other arguments: it keeps the settings of the token in the given file."
        )
    make_stdout_private()
    click.echo(renewed_config(file, ApiClient(None)), nl=False)


def _token(interval: int, nodes: int | None, operator: PeerId | None = None) -> Token:
    return new_token(secrets.choice, interval, None if nodes is None else nodes // 2 + 1, nodes, operator)
