"""`kairos init`: writes the file of a new cluster, and an installer or user data for its machines."""

from __future__ import annotations

import asyncio
import itertools
import re
import shlex
import sys
import textwrap
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import click

from kairos_app.api.clusters import remember_cluster, selected_name
from kairos_app.cli.output import print_or_save
from kairos_app.cli.plugins.plugin_commands import fetch_cluster_file
from kairos_app.cli.progress import ask, yes_option
from kairos_app.cli.sudo import shell_program
from kairos_app.cli.token import GET_KUBECONFIG
from kairos_core import ConfigError
from kairos_core.interfaces.extension import ClusterFileRequest
from kairos_core.system.files import is_present
from kairos_deploy.config_file import ConfigFile, default_path
from kairos_deploy.facts import CONFIG
from kairos_deploy.file_check import check_file
from kairos_deploy.installer.config_files import JOIN_ONLY
from kairos_deploy.metadata_rules import RULES, RULES_FILE
from kairos_deploy.new_config import Choices, cluster_options, name_from_selection, new_config
from kairos_deploy.os_config import bundle_address, os_cloud_config
from kairos_deploy.worker_file import worker_file
lazy from kairos_deploy.installer.writing import check_target, write_installer

_USER_DATA = """\
#cloud-config
# SECRET: contains the network token.
write_files:
  - path: {path}
    permissions: "0600"
    content: |
{config}
{join}  - path: {rules_file}
    permissions: "0600"
    content: |
{rules}
packages:
  - nftables
bootcmd: # runs at each boot, before Kubernetes. At the first one, the file is not written yet
  - test ! -e {rules_file} || nft -f {rules_file}
runcmd:
  - nft -f {rules_file} || exit 1
  - |
{script}
"""

_JOIN = f"""\
  - path: /etc/kairos/kairos_join.yaml
    permissions: "0600"
    content: |
{textwrap.indent(JOIN_ONLY, " " * 6)}"""

_DOWNLOAD = """\
from={url}
script=$(curl -fsSL --retry 5 "$from/install.sh" || wget -qO- "$from/install.sh") &&
sh -c "$script" install.sh "$from" &&
/opt/kairos/current/bin/kairos install"""


@dataclass(frozen=True, slots=True)
class _Printing:
    """The options for printing user data, or for writing an installer."""

    cloud_init: bool
    release_url: str | None
    bundle: str | None
    output: Path | None
    join: bool | None
    installer: Path | None

    @property
    def is_wanted(self) -> bool:
        return self.cloud_init or self.bundle is not None or self.installer is not None

    def check(self) -> None:
        """Raise UsageError if the options do not fit together, and ConfigError if the installer has no place."""
        if self.release_url and not (self.cloud_init and re.fullmatch(r"(https?|file)://[!-~]+", self.release_url)):
            raise click.UsageError("--release-url needs --cloud-init, and an https, http or file URL.")
        if self.bundle and self.cloud_init:
            raise click.UsageError(
                "use --os-bundle for the Kairos OS, or --cloud-init for other systems, but not both."
            )
        if self.installer and (self.cloud_init or self.bundle or self.output):
            raise click.UsageError("--installer cannot be combined with --cloud-init, --os-bundle or --output.")
        if not self.is_wanted and self.output is not None:
            raise click.UsageError("--output needs --cloud-init or --os-bundle.")
        if not self.is_wanted and self.join is not None:
            raise click.UsageError("--join and --no-join need --installer, --cloud-init or --os-bundle.")
        if self.installer:
            check_target(self.installer)


@click.command()
@cluster_options
@click.option(
    "--installer",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Also write this new file, with which `sudo sh FILE` adds a machine to the cluster.",
)
@click.option("--cloud-init", is_flag=True, help="Print user data for machines that install themselves.")
@click.option(
    "--os-bundle",
    type=bundle_address,
    metavar="IMAGE",
    help="Print a cloud-config for the Kairos OS, with this bundle.",
)
@click.option("--release-url", metavar="URL", help="With --cloud-init: where the files of a release are published.")
@click.option(
    "--join/--no-join",
    default=None,
    help="With --installer, --cloud-init or --os-bundle: only join an existing cluster.  [default: join after "
    "kairos deploy; an installer also after get-kubeconfig, or after a week]",
)
@click.option(
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    help="With --cloud-init or --os-bundle: write to this new file.",
)
@click.option("--from", "source", metavar="DESTINATION", help="Rebuild a cluster: use the file in its outside copy.")
@click.option("--same-network", is_flag=True, help="With --from: keep the token, to reach a cluster that still runs.")
@click.option("--endpoint", default="", metavar="URL", help="With --from: the URL of the S3 service.")
@click.option("--ca", default="", metavar="FILE", help="With --from: the certificate of that service's private CA.")
@click.option("--region", default="", help="With --from: the region of the bucket.")
@yes_option("Ask nothing, and use the defaults.")
def init(path: Path | None, cloud_init: bool, release_url: str | None, yes: bool, **chosen: Any) -> None:
    """Write a commented configuration file for a new cluster.

    On a terminal, asks for what the options leave open. Creates the operator key if this machine has none. Never
    replaces a file; --installer, --cloud-init and --os-bundle use the existing one.
    """
    printing = _Printing(
        cloud_init=cloud_init,
        release_url=release_url,
        bundle=chosen.pop("os_bundle", None),
        output=chosen.pop("output", None),
        join=chosen.pop("join", None),
        installer=chosen.pop("installer", None),
    )
    printing.check()
    path = path or default_path()
    source = chosen.pop("source", None)
    service = {name: chosen.pop(name, "") for name in ("endpoint", "region", "ca")}
    if source is None and any(service.values()):
        raise click.UsageError("--endpoint, --region and --ca need --from.")
    same_network = chosen.pop("same_network", False)
    choices = Choices(**chosen)
    if same_network and (source is None or choices.nodes is not None):
        raise click.UsageError("--same-network needs --from, and cannot be combined with --nodes.")
    if source is not None:
        if printing.is_wanted:
            raise click.UsageError("run the command first with only --from, and then without it.")
        _require_free(path, may_ask=sys.stdin.isatty() and not (yes or same_network))
        fetched = _fetch(path, choices, source, service, same_network=same_network)
        if choices.name is None:
            _check_name(fetched, may_ask=sys.stdin.isatty() and not yes)
        _save_fetched(fetched, choices, source, service, same_network=same_network)
        return
    _write_files(path, choices, printing, may_ask=sys.stdin.isatty() and not yes)


def _write_files(path: Path, choices: Choices, printing: _Printing, *, may_ask: bool) -> None:
    """Create or read the cluster's file, and make from it what the options ask for. Raises KairosError."""
    config = ConfigFile.read(path)
    # Without a quorum in the token, the minimum_nodes of the user data would set the quorum.
    if printing.join and not (config and (config.summary.quorum or printing.installer)):
        raise ConfigError(f"--join needs the file of an existing cluster that was created with --nodes, not {path}.")
    if config is None:
        config = _create(path, choices, may_ask=may_ask, pins_k3s=not printing.bundle)
    elif printing.is_wanted:
        choices.check_against(config)
        check_file(config, may_refuse=printing.installer is not None)
    else:
        raise ConfigError(
            f"{path} exists, and was not changed. For another cluster, add --cluster NAME or --config FILE."
        )
    if printing.installer:
        write_installer(printing.installer, config, join=printing.join)
        click.echo(f"Then, on this computer: {shell_program()} {GET_KUBECONFIG}{_selection(config)}", err=True)
    elif printing.is_wanted:
        _print_user_data(config, choices, printing)
    else:
        _suggest_both_ways(path)


def _print_user_data(config: ConfigFile, choices: Choices, printing: _Printing) -> None:
    join = printing.join
    if join is None:
        join = config.is_deployed and bool(config.summary.quorum)
    if join:
        config = worker_file(config)
    if printing.bundle:
        text = os_cloud_config(config, printing.bundle, choices, join=join)
    else:
        text = user_data(config, printing.release_url, join=join)
    print_or_save(text, printing.output, is_secret=True)
    if join:
        click.echo("# These machines only join the existing cluster. For a new one, add --no-join.", err=True)
    elif config.summary.quorum:
        click.echo("# These machines can start a new cluster. If the cluster exists, add --join.", err=True)
    if printing.bundle:
        _suggest_kubeconfig(config)
    elif not printing.release_url:
        click.echo("Without --release-url, the machines' image must already contain Kairos.", err=True)


def _suggest_kubeconfig(config: ConfigFile) -> None:
    command = f"{shell_program()} get-kubeconfig --merge{_selection(config)}"
    click.echo(f"Next: install the machines, and run: {command}", err=True)


def _selection(config: ConfigFile) -> str:
    """Remember the file's cluster, and return the option with which other commands select it, after a space."""
    cluster = remember_cluster(config.path, config.summary.network_id)
    return "" if cluster.is_default else f" --cluster {shlex.quote(cluster.name)}"


def _suggest_both_ways(path: Path) -> None:
    is_default = path == default_path() and path.name == "kairos.yaml"
    option = "" if is_default else f" --config {shlex.quote(str(path))}"
    if path == default_path() and (name := selected_name()):  # unlike --config, this also selects NAME.key
        option = f" --cluster {shlex.quote(name)}"
    click.echo(f"Next: {shell_program()} init{option} --installer FILE", err=True)
    click.echo(f"Or, over SSH: {shell_program()} deploy{option} USER@HOST...", err=True)


def _require_free(path: Path, *, may_ask: bool) -> None:
    """Raise ConfigError if the file exists, unless the user lets it be set aside."""
    if is_present(path) and not (may_ask and ask(f"{path} exists. Is its cluster lost, so that it can be set aside?")):
        raise ConfigError(
            f"{path} exists, and was not changed. If its cluster is lost, move the file away. To keep both clusters, "
            "as for a drill, add --cluster NAME. Or name a new file with --config."
        )


def _set_aside(path: Path) -> None:
    names = (path.with_name(f"{path.name}.old-{number}") for number in itertools.count(1))
    target = next(each for each in names if not is_present(each))
    try:
        path.rename(target)
    except OSError as error:
        raise ConfigError(f"cannot rename {path}: {error.strerror}. Name a new file with --config.") from None
    click.echo(f"The former file is now {target}.", err=True)


def _fetch(path: Path, choices: Choices, source: str, service: dict[str, str], *, same_network: bool) -> ConfigFile:
    """Return the unsaved file from an outside copy. Raises KairosError."""
    preferred = name_from_selection(path)
    request = ClusterFileRequest(
        destination=source, name=choices.name or "", preferred=preferred, same_network=same_network, **service
    )
    text = fetch_cluster_file(request)
    config = ConfigFile.parse(path, text)
    if choices.nodes is not None:
        config = config.for_nodes(choices.nodes)
    choices.check_against(config)
    return config


def _check_name(config: ConfigFile, *, may_ask: bool) -> None:
    """Warn, and ask, if the copy has another name than the selected one, as in a drill. Raises ConfigError."""
    selected = name_from_selection(config.path)
    found = config.summary.network_id
    if selected in ("", found):
        return
    warning = f"Warning: the copy has no cluster {selected!r}, so a restore brings back the data of {found!a}."
    click.echo(warning, err=True)
    if may_ask and not ask(f"Use the copy of {found!a}?"):
        raise ConfigError(f"nothing was changed. Give --from the destination that has the copy of {selected!r}.")


def _save_fetched(
    config: ConfigFile, choices: Choices, source: str, service: dict[str, str], *, same_network: bool
) -> None:
    """Save the file from an outside copy, and print the next steps. Raises KairosError."""
    path = config.path
    if is_present(path):
        _set_aside(path)
    config.save()
    click.echo(f"Wrote {path}. Keep it secret: it contains the network token.", err=True)
    # Without this option, the next command could reach another cluster of this user.
    cluster = remember_cluster(path, config.summary.network_id)
    selection = [] if cluster.is_default else ["--cluster", cluster.name]
    if same_network:
        config.mark_deployed()
        click.echo(f"Next: {shell_program()} get-kubeconfig {shlex.join(['--merge', *selection])}", err=True)
        return
    click.echo("The token is new, so the new cluster never meets the old one.", err=True)
    click.echo("If you have lost only this computer, delete the file, and add --same-network.", err=True)
    if getattr(config.summary.settings.get("kubevip"), "eip", None):
        click.echo("Warning: the file has the old cluster's elastic IP. Keep a drill off that LAN.", err=True)
    if choices.nodes is None and (needed := config.summary.nodes_to_start) > 1:
        advice = "For fewer, delete the file, and run this command again with --nodes N."
        click.echo(f"The new cluster needs at least {needed} machines. {advice}", err=True)
    _suggest_both_ways(path)
    options = [f"--{name}={value}" for name, value in service.items() if value]
    click.echo(f"Then: {shell_program()} restore {shlex.join([source, *options, *selection])}", err=True)
    click.echo("For a rehearsal, add --drill to that command.", err=True)


def user_data(config: ConfigFile, release_url: str | None, *, join: bool = False) -> str:
    """Return cloud-init's user data, which writes the configuration and installs the service at the first boot."""
    script = _DOWNLOAD.format(url=shlex.quote(release_url.rstrip("/"))) if release_url else "kairos install"
    return _USER_DATA.format(
        path=CONFIG,
        join=_JOIN if join else "",
        rules_file=RULES_FILE,
        rules=textwrap.indent(RULES, " " * 6),
        # The comment fixes the indentation of the block, even if the file starts with spaces.
        config=textwrap.indent(f"# Written by cloud-init.\n{config.text.rstrip()}", " " * 6),
        script=textwrap.indent(script, " " * 4),
    )


def _ask(given: Choices, default_name: str = "", *, pins_k3s: bool = True) -> Choices:
    def prompt(value: Any, question: str, default: Any, kind: Any = None) -> Any:
        return click.prompt(question, default, type=kind, err=True) if value is None else value

    nodes = prompt(given.nodes, "Number of machines", 3, click.IntRange(1, 1999))
    counts = click.Choice([str(count) for count in range(1, min(nodes, 5) + 1, 2)])
    masters = (
        int(prompt(given.masters, "Masters; 3 survive the loss of one", "1", counts)) if nodes > 2 else given.masters
    )
    engine = prompt(given.engine, "Kubernetes engine (k3s, k0s, kubeadm)", "k3s")
    version = given.k3s_version
    if engine == "k3s" and pins_k3s:
        version = prompt(version, "k3s version or channel", "stable")
    name = prompt(given.name, "Name of the cluster", default_name or "kairos")
    dns = ask("Provide DNS names such as node-2.kairos?", default=True) if given.dns is None else given.dns
    return replace(given, nodes=nodes, masters=masters, engine=engine, k3s_version=version, name=name, dns=dns)


def _create(path: Path, choices: Choices, *, may_ask: bool, pins_k3s: bool) -> ConfigFile:
    if may_ask:
        choices = _ask(choices, name_from_selection(path), pins_k3s=pins_k3s)
    choices = replace(choices, nodes=choices.nodes or max(3, choices.masters or 1))
    choices.check()
    if choices.engine in (None, "k3s") and (pins_k3s or choices.k3s_version):
        choices = replace(choices, k3s_version=asyncio.run(choices.choose_k3s()))
    config = new_config(path, choices)
    config.save()
    click.echo(f"Wrote {path}. Keep it secret: it contains the network token.", err=True)
    return config
