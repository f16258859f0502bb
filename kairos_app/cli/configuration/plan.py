"""`kairos plan`: shows how Kubernetes would be started on this machine, with the reason for each argument."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from kairos_app.cli.configuration.config_files import own_or_selected
from kairos_app.cli.options import PLACES, cluster_option, json_option
from kairos_app.cli.output import print_json
from kairos_app.doctor.network_conflicts import examine_host_networks
from kairos_app.doctor.plugin_settings import as_the_agent
from kairos_app.health.summary import as_warning
from kairos_app.install.machine_config import agent_documents
from kairos_app.install.network_files import with_applied
from kairos_core.agent.plan_preview import possible_roles, preview_roles
from kairos_core.config import Config
from kairos_core.errors import ConfigError
from kairos_core.host.files import read_documents
from kairos_core.model import NodePlan, Preview, Role, StepKind
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_sdk.firewall.port_filter import port_filter_of
from kairos_sdk.firewall.rule_checks import examine_bindings

_HEADS = {StepKind.ARGUMENT: "arguments", StepKind.VARIABLE: "environment", StepKind.FILE: "files"}


@click.command()
@click.argument("files", nargs=-1, metavar="[FILE|DIRECTORY]...", type=click.Path(path_type=Path))
@click.option("--role", type=click.Choice([role.value for role in Role]), help="Show only the plan for this role.")
@cluster_option
@json_option
def plan(files: tuple[Path, ...], role: str | None, as_json: bool) -> None:
    """Show how Kubernetes would be started on this machine.

    Reads the given cloud-config files, or else those of this machine. For each role that this machine may get, shows
    the command, environment and files, each with its reason. Secrets are shown as ***. Values that are known only at
    run time are shown in angle brackets. On a laptop, the default is the selected cluster's file.
    """
    installed = load_plugins()
    config, plugins = as_the_agent(_read(files, installed), installed)
    roles = (Role(role),) if role else possible_roles(config, plugins)
    previews = preview_roles(config, plugins, roles)
    ports = port_filter_of(config, plugins, previews)
    firewall = str(ports) if ports.closes_kubernetes else None
    if as_json:
        print_json([_document(*each) | {"firewall": firewall} for each in previews])
        return
    conflicts = list(examine_host_networks(config, plugins))
    if firewall:
        conflicts += examine_bindings(ports)
    for warning in (*config.warnings, *plugins.warnings, *map(as_warning, conflicts)):
        click.echo(f"Warning: {warning}", err=True)
    if not previews:
        click.echo("This machine joins the network but does not run Kubernetes.")
    click.echo("\n\n".join("\n".join(_lines(*each)) for each in previews))
    if firewall:
        click.echo(f"\nFirewall (p2p.vpn.firewall): {firewall}")


def _read(files: tuple[Path, ...], plugins: PluginRegistry) -> Config:
    documents = read_documents(files) if files else own_or_selected(lambda: with_applied(agent_documents()))
    if not documents:
        raise ConfigError(f"there is no configuration in {PLACES}. Name the configuration files to preview.")
    return parse_with_plugins(documents, plugins)


def _document(node: NodePlan, preview: Preview) -> dict[str, Any]:
    steps = {head: [{"text": step.text, "why": step.why} for step in preview.steps if step.kind is kind]
             for kind, head in _HEADS.items()}  # fmt: skip
    return {"role": node.role.value, "service": preview.service, "command": preview.command, **steps}


def _lines(node: NodePlan, preview: Preview) -> Iterator[str]:
    yield f"As {node.role}, the service {preview.service} runs: {preview.command}"
    for kind, head in _HEADS.items():
        steps = [step for step in preview.steps if step.kind is kind]
        if steps:
            yield f"  {head}"
            width = min(48, max(len(step.text) for step in steps))
            yield from (f"    {step.text:<{width}}  {step.why}" for step in steps)
