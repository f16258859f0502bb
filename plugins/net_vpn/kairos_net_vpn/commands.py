"""The command `kairos vpn`: shows the VPN's status and peers, selects an exit node, and manages guests."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.options import api_option, complete_nodes, json_option
from kairos_app.cli.output import format_columns, print_json, say
from kairos_app.cli.progress import WholeSeconds, confirm, yes_option
from kairos_core import ControlError, GuestAccess
from kairos_core.cluster.machine_lookup import MachineNames, match_machines
from kairos_core.cluster.machine_names import unknown_name_message
from kairos_net_vpn.approval import approve_routes, approving, keys_of_guest
from kairos_net_vpn.guest_output import deliver, private_file
from kairos_net_vpn.members import wgquick
from kairos_net_vpn.public_endpoints import parse_public_endpoints, with_public_endpoints

_STATUS_LABELS = {"interface": "interface", "address": "address", "port": "UDP port", "mtu": "MTU", "peers": "peers",
            "sessions": "sessions", "bytes_sent": "bytes sent", "bytes_received": "bytes received"}  # fmt: skip

_via_option = click.option(
    "--via",
    metavar="NODE",
    shell_complete=complete_nodes,
    help="On a bridge: the node that adds, or has added, the guest.",
)

_public_option = click.option(
    "--public-endpoint",
    "public",
    metavar="NODE=HOST:PORT",
    multiple=True,
    help="The address at which your router forwards UDP to NODE, for use away from home; repeatable.",
)


@click.group(cls=CommandGroup)
def vpn() -> None:
    """Show the VPN's status, and manage WireGuard guests."""


vpn.add_command(approve_routes)


@vpn.command("status")
@api_option
@json_option
def show_status(api: str | None, as_json: bool) -> None:
    """Show this node's VPN interface, traffic and dropped packets."""
    state = _state(api)
    if as_json:
        print_json({name: value for name, value in state.items() if name != "members"})
        return
    rows = [(label, state[name]) for name, label in _STATUS_LABELS.items()]
    rows += [("path", ", ".join([*state["path"]["offloads"], state["path"]["cipher"]]))] if state["path"] else []
    rows += [("dropped", _pairs(state["drops"]) or "nothing")]
    click.echo("\n".join(f"{label:<14} {value}" for label, value in rows))


@vpn.command("peers")
@api_option
@json_option
def show_peers(api: str | None, as_json: bool) -> None:
    """List this node's VPN peers with their state, endpoint, path, last handshake, traffic and pod routing.

    A peer is up, waiting for a handshake, or idle until there is a packet to send. The list may be five seconds old.
    """
    state = _state(api)
    if as_json:
        print_json(state["members"])
        return
    rows = [
        (
            each["name"] + (" (guest)" if each["kind"] == "guest" else ""),
            ", ".join(each["addresses"]),
            each["state"],
            each["endpoint"],
            " ".join(str(part) for part in (each["path"], each["path_mtu"]) if part),
            "never" if each["handshake"] is None else f"{each['handshake']:.0f} s ago",
            each["sent"],
            each["received"],
            each["dropped"],
            each["pods"],
        )
        for each in state["members"]
    ]
    click.echo(
        format_columns(
            ("PEER", "ADDRESS", "STATE", "ENDPOINT", "PATH", "HANDSHAKE", "SENT", "RECEIVED", "DROPPED", "PODS"), rows
        )
    )
    for each in (each for each in state["members"] if "allow" in each):
        blocked = " (blocked on this node; see: kairos doctor)" if each["blocked"] else ""
        click.echo(f"WireGuard guest {each['name']} may reach: {' '.join(each['allow']) or 'nothing'}{blocked}")
    click.echo(f"dropped: {_pairs(state['drops']) or 'nothing'}")


@vpn.command("exit")
@click.argument("node", required=False, shell_complete=complete_nodes)
@api_option
@json_option
def choose_exit(node: str | None, api: str | None, as_json: bool) -> None:
    """Route internet traffic through NODE, or stop with `off`. Without NODE, list the exit nodes."""
    order = {"exit": None if node == "off" else node}
    state = _state(api) if node is None else ApiClient(api).post(order, "networks", "vpn")
    chosen = state.get("exit")
    offers = state.get("exit_nodes", [])
    if as_json:
        print_json({"exit": chosen, "exit_nodes": offers})
        return
    click.echo(f"this machine's exit node is {chosen!a}" if chosen else "this machine uses no exit node")
    if node is None:
        click.echo(
            f"available exit nodes: {', '.join(map(ascii, offers)) or 'none; set p2p.vpn.exit_node: true on a node'}"
        )


@click.group(cls=CommandGroup)
def peer() -> None:
    """Manage guests: phones, routers and other standard WireGuard clients."""


vpn.add_command(peer)
peer.aliases = {"list": "vpn peers"}


@peer.command("add")
@click.argument("name")
@click.option("--public-key", metavar="KEY", help="The guest's public key, as printed by `wg pubkey`.")
@click.option("--generate-key", is_flag=True, help="Generate a key pair. The private key appears only in the output.")
@click.option(
    "--endpoint", metavar="ADDRESS:PORT", help="The guest's endpoint. Default: the guest connects to the nodes."
)
@click.option("--address", metavar="ADDRESS", help="The guest's VPN address. Default: any free address.")
@click.option("--routes", metavar="CIDR,…", help="Subnets behind the guest, for nodes that accept routes.")
@click.option(
    "--allow",
    metavar="TARGET[:PORTS]",
    multiple=True,
    help="What the guest may reach; repeatable. TARGET is `nodes`, `internet`, a node name, an address or a CIDR. "
    "`default` is DNS, HTTP and HTTPS on all nodes, `all` is everything. "
    "If omitted, an existing guest keeps its rules and a new one gets `default`.",
)
@click.option("--keepalive", type=WholeSeconds(0, 3600), default=0, help="Keepalive interval; use 25s behind NAT.")
@click.option("--output", type=click.Path(path_type=Path, dir_okay=False), help="Write to this file (mode 0600).")
@_public_option
@_via_option
@yes_option("Replace the key of an existing guest without asking.")
@api_option
@json_option
def add_peer(  # noqa: PLR0913, PLR0917 - one for each option
    name: str,
    public_key: str | None,
    generate_key: bool,
    endpoint: str | None,
    address: str | None,
    routes: str | None,
    keepalive: int,
    output: Path | None,
    via: str | None,
    api: str | None,
    as_json: bool,
    yes: bool,
    allow: tuple[str, ...] = (),
    public: tuple[str, ...] = (),
) -> None:
    """Add the guest NAME and print its wg-quick configuration. Run it again to change the key or endpoint.

    With --generate-key, a terminal also shows a QR code for the WireGuard apps.
    """
    if bool(public_key) is generate_key:
        raise click.UsageError("give either --public-key KEY or --generate-key.")
    endpoints = _public_endpoints(public, api)
    private_key, key = wgquick.generate_key() if generate_key else (None, public_key)
    guest: dict[str, Any] = {"name": name, "key": key, "endpoint": endpoint, "address": address, "keepalive": keepalive}
    guest["routes"] = [route.strip() for route in routes.split(",")] if routes else []
    if allow:
        guest["allow"] = [_with_address(rule, api) for rule in allow]
    client = ApiClient(api)
    client.catch_up()
    keys = keys_of_guest(client, name)
    request: dict[str, Any] = {"peer_add": guest, **_via(via)}
    if keys and key not in keys:
        question = f"A guest is already named {name}. Replace its key? The device with the old key loses its access."
        confirm(question, yes=yes, advice="For another device, choose another name. To replace the key, use --yes.")
        request["replace"] = True
    with private_file(output) as file:
        with approving(client, name, guest):
            answer = with_public_endpoints(client.post(request, "networks", "vpn"), endpoints)
        try:
            deliver(answer, private_key, file, as_json)
        except OSError as error:
            if not keys:  # otherwise it keeps its address and its rules for the next attempt
                _remove(client, name, via)
            result = "It has the new key" if keys else "It was not added"
            raise ControlError(
                f"cannot write the configuration of the guest {name}: {error.strerror}. {result}. "
                "Run the command again, with another place for the output."
            ) from None
    _print_rest(answer, output, as_json)


@peer.command("show")
@click.argument("name")
@click.option("--output", type=click.Path(path_type=Path, dir_okay=False), help="Write to this file (mode 0600).")
@_public_option
@_via_option
@api_option
@json_option
def show_peer(  # noqa: PLR0913, PLR0917 - one for each option
    name: str, output: Path | None, api: str | None, as_json: bool, via: str | None = None, public: tuple[str, ...] = ()
) -> None:
    """Print the current wg-quick configuration of the guest NAME, without its private key."""
    endpoints = _public_endpoints(public, api)
    answer = ApiClient(api).post({"peer_show": {"name": name}, **_via(via)}, "networks", "vpn")
    answer = with_public_endpoints(answer, endpoints)
    with private_file(output) as file:
        try:
            deliver(answer, None, file, as_json)
        except OSError as error:
            raise ControlError(f"cannot write the configuration of the guest {name}: {error.strerror}") from None
    _print_rest(answer, output, as_json)


@peer.command("remove")
@click.argument("name")
@_via_option
@api_option
def remove_peer(name: str, via: str | None, api: str | None) -> None:
    """Remove the guest NAME from all nodes."""
    _remove(ApiClient(api), name, via)
    click.echo(f"The WireGuard guest {name} is removed.", err=True)


def _remove(client: ApiClient, name: str, via: str | None) -> None:
    with approving(client, name, None):
        client.post({"peer_remove": {"name": name}, **_via(via)}, "networks", "vpn")


def _with_address(rule: str, api: str | None) -> str:
    """Replace the node name in a WireGuard guest's access rule with the node's IP address.

    A name is not safe in a rule, because another node could take that name.
    """
    name, colon, ports = rule.partition(":")
    with suppress(ValueError):
        GuestAccess.parse([rule])
        return rule
    named = match_machines(name, ApiClient(api).get("machines"), MachineNames.from_json)
    found = [each["address"] for each in named if each["address"]]
    if len(found) > 1:
        raise ControlError(f"{len(found)} nodes are named {name!a}. Use the address from: kairos vpn peers")
    return f"{found[0]}{colon}{ports}" if found else rule


def _public_endpoints(texts: tuple[str, ...], api: str | None) -> dict[str, str]:
    endpoints = parse_public_endpoints(texts)
    machines = ApiClient(api).get("machines") if endpoints else []
    by_name: dict[str, str] = {}
    for text, endpoint in endpoints.items():
        names = {each["name"] for each in match_machines(text, machines, MachineNames.from_json)}
        if not names:
            raise ControlError(unknown_name_message(text, (each["name"] for each in machines)))
        if not names.isdisjoint(by_name):
            raise click.UsageError(f"--public-endpoint repeats the node {text!a}. Each node needs its own port.")
        by_name |= dict.fromkeys(names, endpoint)
    return by_name


def _via(node: str | None) -> dict[str, str]:
    return {"via": node} if node else {}


def _state(api: str | None) -> dict[str, Any]:
    state: dict[str, Any] = ApiClient(api).get("networks", "vpn")
    if not state:
        raise ControlError("the VPN is not up on this node. For the reason, run: kairos status")
    return state


def _print_rest(answer: dict[str, Any], output: Path | None, as_json: bool) -> None:
    if as_json and output is not None:
        print_json(answer)
    for warning in answer.get("warnings", {}).values():
        say(f"Warning: {warning}")


def _pairs(values: dict[str, Any]) -> str:
    return ", ".join(f"{name} {value}" for name, value in values.items() if value)
