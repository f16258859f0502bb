"""`kairos bridge` joins the network as an administrator's machine, which runs no Kubernetes."""

from __future__ import annotations

import json
import socket
import tempfile
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kairos_app.api.clusters import known_clusters, selected_cluster
from kairos_app.cli.agent.run_node import Listening, run_node
from kairos_app.cli.agent.start import DEFAULT_RUN, Documents, read_config
from kairos_app.cli.bridges.bridge_files import files_directory
from kairos_app.cli.bridges.ignored_flags import GoFlags, pass_over
from kairos_app.cli.bridges.local_agent import BRIDGE_RUN, LocalAgent, with_free_vpn_port, without_tunnel
from kairos_app.cli.bridges.other_bridges import RunningBridge, choose_listening, find_users_bridge
from kairos_app.cli.bridges.rootless import make_run_directory, needs_root, unprivileged
from kairos_app.cli.examples import examples
from kairos_app.cli.options import cluster_option, config_option
from kairos_core.errors import ConfigError, ControlError
from kairos_core.system import IS_LINUX, IS_WINDOWS, user_id
lazy from kairos_app.api.sessions import sudo_or_own_uid

if TYPE_CHECKING:
    from kairos_core.config import Config
    from kairos_core.registry.registry import PluginRegistry

__all__ = ["joining_options"]

LEAST_MTU = 1280
"""The minimum MTU for IPv6 (RFC 8200, section 5). Existing scripts often pass EdgeVPN's default, 1200."""

_WHY_NO_TUNNEL = "Without root" if IS_LINUX else "On this system"
_WITHOUT_ROOT = (
    f"{_WHY_NO_TUNNEL} this bridge has no tunnel. The dashboard and admin commands "
    "work; to reach a node's port, run: kairos forward NODE:PORT"
)

_SECOND_BRIDGE = (
    "Commands with sudo now use this bridge. Commands without sudo still use your bridge without root, which may keep "
    "running."
)

_SHARED_BRIDGE = "Commands now use this bridge, also without sudo. Your bridge without root may keep running."

_switch: dict[str, Any] = {"type": click.BOOL, "is_flag": False, "flag_value": "true", "default": None}
"""A boolean flag that can be given alone or with a value, as in Go: `--dht=false`."""

_JOINING = (
    click.option(
        "--token",
        "--network-token",
        "token",
        envvar=["KAIROS_TOKEN", "EDGEVPNTOKEN"],
        help="The network token. To keep it out of the process list, use KAIROS_TOKEN or --config instead.",
    ),
    config_option(
        "Cloud-config file of the nodes, or EdgeVPN's token file, instead of --token.  [default: $EDGEVPNCONFIG]",
        envvar="EDGEVPNCONFIG",
    ),
    click.option("--dht", **_switch, envvar="EDGEVPNDHT", help="--dht=false: find nodes in the LAN only."),
    click.option("--peer", "peers", multiple=True, help="HOST:PORT of a node, where it cannot be discovered."),
    click.option(
        "--relay", "relays", multiple=True, help="HOST:PORT of a relay, where no node can be reached directly."
    ),
    click.option("--bootstrap", multiple=True, help="HOST:PORT of a DHT of your own, as in the nodes' p2p.bootstrap."),
)


def joining_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that a command needs to find and join the network, such as --token, --config and --peer."""
    for option in reversed(_JOINING):
        command = option(command)
    return command


_EXAMPLES = examples(
    {
        "sudo kairos bridge": "Join the VPN until Ctrl-C.",
        "sudo kairos bridge --config home.yaml": "Join the network of another cloud-config.",
    }
)


@click.command(cls=GoFlags, context_settings={"ignore_unknown_options": True}, epilog=_EXAMPLES)
@joining_options
@click.option("--network-id", default=None, help="Which cluster, where several share the token.  [default: kairos]")
@click.option("--address", default=None, help="A fixed VPN address such as 10.1.0.254/24.  [default: a free one]")
@click.option("--dhcp", **_switch, help="With --address: use another address if that one is taken.")
@click.option(
    "--lease-dir",
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory in which to keep this bridge's identity, and so its address.  [default: new ones each time]",
)
@click.option("--interface", default=None, help="Name of the tunnel interface.  [default: kairos0]")
@click.option("--mtu", type=int, default=None, help="MTU of the VPN.  [default: what the LAN allows]")
@click.option("--api", help="Where to serve the API.  [default: 127.0.0.1:8080, or the next free port]")
@click.option(
    "--run-dir",
    type=click.Path(path_type=Path),
    help=f"Directory of the API socket.  [default: {DEFAULT_RUN}; without root: $XDG_RUNTIME_DIR/kairos]",
)
@click.option("--log-level", default="info", show_default=True)
@click.option("--on-demand", is_flag=True, hidden=True)
@cluster_option
@click.argument("others", nargs=-1, type=click.UNPROCESSED, metavar="")
def bridge(run_dir: Path | None, api: str | None, lease_dir: Path | None, **given: Any) -> None:
    """Join the network from an administrator's computer.

    Without --token and --config, the bridge reads ~/.config/kairos/kairos.yaml, or the file of --cluster.
    Commands and kubectl start a bridge without a tunnel by themselves.

    If sudo does not find kairos, run: sudo "$(command -v kairos)" bridge
    """
    from kairos_core.registry.registry import load_plugins

    _warn_of_ignored_flags(given["others"])
    if not (given["token"] or given["paths"]) and (cluster := selected_cluster()):
        click.echo(f"Using {cluster.file}", err=True)
        given["paths"] = (cluster.file,)
    plugins = load_plugins()
    agent = LocalAgent.find()
    config = read_operator_config("bridge", given, _flag_settings(given, plugins, agent), plugins)
    if agent:
        config = agent.as_peer_in(config, lambda: _documents(given["paths"]), plugins)
    plugins = plugins.without_disabled(config)
    run_dir = make_run_directory(run_dir or (BRIDGE_RUN if agent and agent.status else None))
    if not given["on_demand"]:
        _take_over(config)
        config = with_free_vpn_port(config)
    other = find_users_bridge(run_dir)
    listening = _listening(run_dir, api, other, is_on_demand=given["on_demand"])
    if run_dir == DEFAULT_RUN and not _has_automatic_bridge(given):
        listening.user = _user_of_sudo()
    config = _beside_others(config, listening, other, agent)
    config = _choose_tunnel(config, plugins, agent, is_on_demand=given["on_demand"])
    if given["on_demand"]:
        from kairos_app.cli.bridges.idle_bridge import (
            idle_limit,  # not earlier: `read_config` imports the API while it waits
        )

        listening.idle_limit = idle_limit()
    if not (given["token"] or given["network_id"]):  # otherwise the files may describe another cluster
        config = replace(config, paths=tuple(str(path.absolute()) for path in given["paths"]))
    _run(config, plugins, listening, lease_dir)


def _warn_of_ignored_flags(words: tuple[str, ...]) -> None:
    if ignored := pass_over(words):
        click.echo(f"Warning: ignoring these EdgeVPN flags: {', '.join(dict.fromkeys(ignored))}", err=True)


def _flag_settings(given: dict[str, Any], plugins: PluginRegistry, agent: LocalAgent | None) -> dict[str, Any]:
    """Return the settings that override the configuration files: the flags, and ports that a local agent leaves."""
    p2p = dict(_p2p(given))
    if given["on_demand"] and "p2p.transport" in plugins.sections():
        p2p["transport"] = {"port": 0}  # an agent, or another cluster's bridge, may need the port of the file
    return agent.bridge_flags(p2p, plugins.sections()) if agent else {"p2p": p2p}


def _listening(run_dir: Path, api: str | None, other: RunningBridge | None, *, is_on_demand: bool) -> Listening:
    if is_on_demand and api is None:
        return Listening.on_free_port(run_dir)
    return choose_listening(run_dir, api, other)


def _has_automatic_bridge(given: dict[str, Any]) -> bool:
    """Return True if commands without sudo can start a bridge of their own, because they know the cluster's file."""
    known = {cluster.file.resolve() for cluster in known_clusters().values()}
    return not given["token"] and all(path.resolve() in known for path in given["paths"])


def _user_of_sudo() -> int | None:
    user = sudo_or_own_uid()
    return None if user == user_id() else user


def _beside_others(
    config: Config, listening: Listening, other: RunningBridge | None, agent: LocalAgent | None
) -> Config:
    """Print how commands reach this bridge beside an agent or another bridge. Root's second one gets its own name."""
    from kairos_core.config.hostname import plain_hostname

    run_dir = listening.run_dir
    if other and run_dir == DEFAULT_RUN:
        effect = _SECOND_BRIDGE if listening.user is None else _SHARED_BRIDGE
        click.echo(f"{effect} {other.stop_advice}", err=True)
        config = replace(config, hostname=plain_hostname(f"{socket.gethostname().partition('.')[0]}-root"))
    if agent and agent.status:
        click.echo(
            "An agent also runs on this machine. To send a command to `kairos bridge` instead, add: --api "
            f"unix://{run_dir}/api.sock",
            err=True,
        )
    return config


def _choose_tunnel(config: Config, plugins: PluginRegistry, agent: LocalAgent | None, *, is_on_demand: bool) -> Config:
    """Turn the VPN tunnel off where this bridge cannot have one, or must not."""
    if is_on_demand:  # also for root: several clusters may use the same VPN addresses
        return unprivileged(config, plugins.offers("job").values())
    if agent and agent.is_in_network_of(config):  # the kernel can route the VPN's addresses into only one tunnel
        click.echo(
            "This machine reaches the nodes through the VPN tunnel of the agent that is already running.", err=True
        )
        return without_tunnel(config)
    if needs_root(config):
        click.echo(_WITHOUT_ROOT, err=True)
        return unprivileged(config, plugins.offers("job").values())
    return config


def _run(config: Config, plugins: PluginRegistry, listening: Listening, lease_dir: Path | None) -> None:
    """Run the bridge until it is stopped. Its state is temporary, unless there is a `lease_dir`."""
    if lease_dir:
        run_node(config, plugins, lease_dir / "bridge", "operator", listening)
        return
    # Each run gets a new identity, so that two laptops never share one. It is kept in memory (/run), so that not even a
    # power cut leaves a key on the disk. After a failed start the lock file is open, and Windows cannot delete it.
    temporary = tempfile.TemporaryDirectory(prefix="bridge-", dir=listening.run_dir, ignore_cleanup_errors=IS_WINDOWS)
    with temporary as state, files_directory() as files:
        listening.files_directory = files
        run_node(config, plugins, Path(state), "operator", listening)


def _take_over(config: Config) -> None:
    """Stop this user's bridge for the same cluster if it was started on demand. Raises KairosError."""
    from kairos_app.api.on_demand import OnDemandBridge
    from kairos_core.agent.assembly import network_block
    from kairos_core.crypto.keyring import Keyring
    from kairos_core.crypto.token import parse_token

    p2p = network_block(config)
    network = Keyring(parse_token(p2p.network_token.get_secret_value())).network.hex()
    with suppress(ControlError):  # two bridges can also run side by side
        OnDemandBridge(network, p2p.network_id).stop()


def read_operator_config(command: str, given: dict[str, Any], flags: dict[str, Any], plugins: PluginRegistry) -> Config:
    """Read the configuration files that the command's options name, and apply `flags` on top. Raises ConfigError."""
    paths = given["paths"]
    if not given["token"] and not paths:
        raise ConfigError(
            f"{command} needs the network token: give --token, set KAIROS_TOKEN, or pass the nodes' cloud-config with "
            "--config or --cluster"
        )
    text = json.dumps(flags, ensure_ascii=False)  # JSON is YAML
    config = read_config(lambda: [*_documents(paths), (f"the flags of {command}", text)], plugins, allow_missing=True)
    if config.p2p is None:
        raise ConfigError(f"there is no network token in {', '.join(map(str, paths))}. Give --token, or another file")
    return config


def joining_settings(given: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Convert the options for joining a network, and the log level, to settings of the `p2p` block."""
    yield from (("loglevel", given["log_level"]), ("role", ""))
    if given["token"]:
        yield "network_token", given["token"]
    for name in ("peers", "relays", "bootstrap"):
        if given[name]:
            yield name, list(given[name])
    if given["dht"] is not None:
        yield "disable_dht", not given["dht"]


def _p2p(given: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Convert all flags of `kairos bridge` to settings of the `p2p` block."""
    yield from joining_settings(given)
    if given["network_id"]:
        yield "network_id", given["network_id"]
    vpn = {"interface": given["interface"]} if given["interface"] else {}
    if given["mtu"]:
        vpn["mtu"] = max(given["mtu"], LEAST_MTU)
    if given["address"]:
        vpn["env"] = {"ADDRESS": given["address"], "DHCP": "true" if given["dhcp"] else "false"}
    elif given["token"] and not given["paths"] and (subnet := _subnet_in(given["token"])):
        vpn["subnet"] = subnet
    if vpn:
        yield "vpn", vpn


def _subnet_in(token: str) -> str:
    """Return the VPN address pool that `kairos create-config` has stored in the token, or "" if there is none."""
    from kairos_core.crypto.token import parse_token

    try:
        terms = parse_token(token).kairos
    except ConfigError:  # reported when the configuration is read
        return ""
    return terms.subnet if terms else ""


def _documents(paths: tuple[Path, ...]) -> Documents:
    """Read the configuration files. An EdgeVPN config or a token file is converted to a cloud-config with its token."""
    from kairos_app.cli.configuration.token_file import token_in_file
    from kairos_core.host.files import read_documents

    documents = []
    for name, text in read_documents(paths) if paths else ():
        token = token_in_file(text)
        documents.append((name, text if token is None else json.dumps({"p2p": {"network_token": token}})))
    return documents
