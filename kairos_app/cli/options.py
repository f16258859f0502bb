"""Options that several commands share. The API client is imported on use, because the agent does not need it."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kairos_core.cluster.machine_names import is_safe_name
from kairos_core.errors import ControlError, KairosError
lazy from kairos_app.cli.local_commands import HAS_CLUSTER_OPTION, select_by_network_id

if TYPE_CHECKING:
    from kairos_app.api.client import ApiClient

__all__ = ["api_option", "json_option"]

PLACES = "/etc/kairos, /usr/local/cloud-config and /oem"
"""The default directories of configuration files (`host.files.DEFAULT_DIRECTORIES`), for help texts."""


watch_option = click.option("--watch", "-w", is_flag=True, help="Keep showing changes until Ctrl-C.")

state_option = click.option(
    "--state",
    type=click.Path(path_type=Path),
    default=Path("/var/lib/kairos"),
    show_default=True,
    help="Directory of this node's identity and ledger.",
)


def _select_cluster(context: click.Context, _: click.Parameter, name: str | None) -> None:
    """Put the name into the environment, where the API client, the operator key and child processes find it."""
    from kairos_app.api import agent_address, clusters

    if name is None:
        return
    if not name:
        raise click.BadParameter("the name is empty. See: kairos cluster list")
    before = {
        each: os.environ.pop(each) for each in (clusters.VARIABLE, *agent_address.VARIABLES) if each in os.environ
    }
    os.environ[clusters.VARIABLE] = name
    context.meta[HAS_CLUSTER_OPTION] = name

    @context.call_on_close
    def restore() -> None:
        os.environ.pop(clusters.VARIABLE, None)
        os.environ.update(before)


def _complete_clusters(_: click.Context, __: click.Parameter, start: str) -> list[str]:
    from kairos_app.api.clusters import known_clusters

    return [name for name in known_clusters() if name.startswith(start)]


def cluster_option[F: Callable[..., Any]](f: F) -> F:
    """Add `--cluster NAME` to a click command. It selects the bridge, file and operator key, and sets no parameter."""
    return click.option(
        "--cluster",
        metavar="NAME",
        expose_value=False,
        callback=_select_cluster,
        shell_complete=_complete_clusters,
        help="The cluster to use; see kairos cluster list.  [default: $KAIROS_CLUSTER]",
    )(f)


def _prepare_requests(context: click.Context, _: click.Parameter, api: str | None) -> str | None:
    from kairos_app.api.clusters import VARIABLE, ClusterNotice
    from kairos_app.api.minimum_version import with_version_check
    from kairos_app.api.retries import with_retries

    if os.environ.get(VARIABLE) and HAS_CLUSTER_OPTION in context.meta and not context.resilient_parsing:
        select_by_network_id(context)
    notice = ClusterNotice(wants_json=lambda: bool(context.params.get("as_json")))
    if context.parent and not context.resilient_parsing:  # a usage error closes only the parents' contexts
        context.parent.with_resource(notice.as_current())
        context.parent.with_resource(with_retries())
        context.parent.with_resource(with_version_check())
    return api


def api_option[F: Callable[..., Any]](f: F) -> F:
    """Add `--api ENDPOINT` and `--cluster NAME` to a click command. It passes its parameter `api` to `ApiClient`."""
    return click.option(
        "--api",
        metavar="ENDPOINT",
        callback=_prepare_requests,
        help="Where the agent listens: unix:///PATH or http://HOST:PORT. "
        "Default: $KAIROS_API or $EDGEVPN_API, else /run/kairos/api.sock, else 127.0.0.1:8080.",
    )(cluster_option(f))


class _FormatOption(click.Option):
    """The option `-o json`. If the command has its own `-o` or `--output`, that flag keeps its meaning."""

    siblings: Sequence[click.Parameter] = ()

    @property
    def opts(self) -> list[str]:
        taken = {flag for other in self.siblings if not isinstance(other, _FormatOption) for flag in other.opts}
        return [flag for flag in self._flags if flag not in taken]

    @opts.setter
    def opts(self, flags: list[str]) -> None:
        self._flags = flags

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        return super().get_help_record(ctx) if self.opts else None


def _read_format(context: click.Context, _: click.Parameter, value: str | None) -> None:
    if value not in (None, "json", "=json"):  # click reads `-o=json` as the value "=json"
        raise click.BadParameter(f"{value!r} is not a supported format. Use: -o json")
    context.meta[__name__] = value is not None


def _wants_json(context: click.Context, _: click.Parameter, value: bool) -> bool:
    return value or context.meta.get(__name__, False)


def json_option[F: Callable[..., Any]](f: F) -> F:
    """Add `--json` and `-o json` to a click command. Either flag sets the parameter `as_json` to True."""
    click.option("--json", "as_json", is_flag=True, callback=_wants_json, help="Print JSON.")(f)
    # Decorators that are applied later append their options to this same list.
    siblings = f.params if isinstance(f, click.Command) else vars(f)["__click_params__"]
    option = _FormatOption(
        ["-o", "--output", "output_format"],
        metavar="json",
        is_eager=True,
        expose_value=False,
        callback=_read_format,
        shell_complete=lambda *_: ["json"],
        help="Same as --json.",
    )
    option.siblings = siblings
    siblings.append(option)
    return f


def complete_nodes(context: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
    """Complete a node name in the shell; pass this function as `shell_complete`. Without an agent, offer no names."""
    from kairos_app.api.client import ApiClient

    try:
        machines = ApiClient(context.params.get("api"), os.environ).status()["machines"]
    except KairosError:
        return []
    # A peer chooses its own name, and bash inserts a completion into the command line without quotes.
    names = {machine["name"] for machine in machines if is_safe_name(machine["name"])}
    return sorted(name for name in names if name.startswith(incomplete))


class SecretFile(click.Path):
    """Like `click.Path`, but a file's content in place of its name gets an error that does not quote it."""

    def to_info_dict(self) -> Any:
        return {**super().to_info_dict(), "param_type": "Path"}  # tools that describe commands know only click's types

    def split_envvar_value(self, rv: str) -> Sequence[str]:
        return [rv] if _is_content(rv) else super().split_envvar_value(rv)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if _is_content(str(value)):
            variable = f" or ${param.envvar}" if param and param.envvar else ""
            self.fail(f"this option{variable} needs the name of a file, but seems to have its content.", param, ctx)
        return super().convert(value, param, ctx)


def config_option[F: Callable[..., Any]](help: str, envvar: str | None = None) -> Callable[[F], F]:
    """Return the `--config` option. It sets the parameter `paths` to a tuple, which is empty if no file is given.

    `help` should say what the files are used for, and which files are read by default.
    """
    path = SecretFile(path_type=Path)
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

    actual: str = client.status()["network_id"]
    if wanted and network_id(wanted) != actual:
        advice = "Omit --network-id, start the bridge with it too, or select an agent of that network with --api."
        raise ControlError(f"the agent is in network {actual!r}, not {wanted!r}. {advice}")
    return actual


def _is_content(value: str) -> bool:
    from kairos_sdk.system.variables import is_content

    return is_content(value)
