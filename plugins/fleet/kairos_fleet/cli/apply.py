"""The command `kairos apply`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.examples import examples
from kairos_app.cli.options import api_option, complete_nodes, json_option
from kairos_app.cli.output import print_json, printable, text_beside_json
from kairos_app.cli.progress import ignore_budgets_option
from kairos_app.cli.signing import Signer
from kairos_app.doctor.partial_config import check_partial_plugins, read_partial_config
from kairos_fleet.apply.difference import describe_difference
from kairos_fleet.apply.dropped_flags import refuse_dropped_flags
from kairos_fleet.apply.layers import (
    Key,
    Layer,
    Selector,
    Values,
    is_below,
    is_protected,
    stack,
    with_successors,
)
from kairos_fleet.apply.limits import OwnReader, check_roles
from kairos_fleet.apply.sealing import KIND
from kairos_fleet.cli.apply_consequences import Consequences, find_consequences, names_of
from kairos_fleet.cli.apply_effect import check_effect, cluster_settings_of
from kairos_fleet.cli.apply_exposure import exposure_lines
from kairos_fleet.cli.apply_losses import Changes, Losses, find_losses
from kairos_fleet.cli.apply_plan import plan_changes
from kairos_fleet.cli.apply_reset import after_reset, layers_before_reset
from kairos_fleet.cli.apply_subnet import check_subnet
from kairos_fleet.client.own_settings import PATIENCE, own_reader
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.client.rollouts import Options, Proposal, RolloutClient, drained_for, rollout_options
from kairos_fleet.client.settings import SettingsFile, open_layers, selects, values_for
from kairos_fleet.definition.differences import REPAIR
from kairos_fleet.definition.record import KUBERNETES, Definition
from kairos_fleet.rollout.planning import Machine
from kairos_fleet.rollout.summary import Status
from kairos_sdk.errors import OperationError
from kairos_sdk.findings import read_details

_EXAMPLES = examples(
    {
        "kairos apply change.yaml --dry-run": "Show what the settings in a file would change.",
        "kairos apply change.yaml --role worker": "Apply them to the workers only.",
    }
)


@click.command(epilog=_EXAMPLES)
@click.argument("file", required=False, type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--node",
    "nodes",
    multiple=True,
    metavar="NODE",
    shell_complete=complete_nodes,
    help="Only this machine; may be repeated.",
)
@click.option("--role", type=click.Choice(["master", "worker"]), help="Only machines with this role.")
@click.option("--site", "sites", multiple=True, metavar="SITE", help="Only machines at this site; may be repeated.")
@click.option("--unset", multiple=True, metavar="SETTING", help="Remove an applied setting or block; may be repeated.")
@click.option(
    "--allow-missing-plugins",
    is_flag=True,
    help="Accept names of plugins that look misspelt. Each machine still checks them.",
)
@click.option("--reset", is_flag=True, help="First remove all applied settings, except those that keep backups.")
@ignore_budgets_option()
@rollout_options
@api_option
@json_option
def apply(
    file: Path | None, unset: tuple[str, ...], reset: bool, api: str | None, as_json: bool = False, **options: Any
) -> None:
    """Change settings on all or selected machines, in turns.

    FILE is a cloud-config with the settings to change. They are added to those of earlier runs, and override each
    machine's own files. A machine that then loses its peers or Kubernetes goes back, and the rollout halts.
    Without arguments, lists the applied settings, and repairs the machines that differ from the cluster's definition.

    With --json, the plan and the progress go to standard error. `has_changes` tells whether any machine has changed,
    or would change without --dry-run.
    """
    client = RolloutClient(ApiClient(api))
    allow_missing_plugins = options.pop("allow_missing_plugins")
    values = _read(file, client.machines(), allow_missing_plugins=allow_missing_plugins) if file else {}
    selector = _selector(client, options.pop("nodes"), options.pop("role"), options.pop("sites"))
    title = _title(file, is_removal=bool(unset or reset))
    with text_beside_json(as_json):
        rows = _roll_out(client, Layer(selector, values, unset), title, Options(**options), reset=reset)
    if as_json:
        print_json({"has_changes": any(row["has_changes"] for row in rows), "machines": rows})


def _roll_out(
    client: RolloutClient, layer: Layer, title: str, options: Options, *, reset: bool
) -> list[dict[str, Any]]:
    """Add a layer to the applied settings, and repair the machines. Return a row of --json for each machine."""
    signer = Signer.require(client.api, "read or change the applied settings")
    base = client.current_target(KIND) or {}
    last = client.orders().get(KIND)
    is_complete = last is None or last.target == base
    stored = layers_before_reset(signer, base, layer.unset) if reset else _layers(signer, base)
    old = with_successors(stored or [], client.successors)
    if stored is not None:
        _require_applied(layer.unset, old)
    definition = Definition.from_json(client.definition) or Definition()
    has_database = client.api.status().get("has_external_datastore") is True
    _warn(check_effect(layer, definition, client.machines(), has_database=has_database))
    remote = RemoteClient(signer, PATIENCE)
    own = own_reader(remote)
    new = after_reset(None if stored is None else old, layer, remote, client.machines()) if reset else stack(old, layer)
    values = {each: (values_for(old, each), values_for(new, each)) for each in client.machines()}
    if not reset:
        refuse_dropped_flags(layer, values.values())
    _warn(check_roles(old, new, client.machines()))
    changes, consequences = _plan(client, remote, definition, values, own)
    reinstalled = {}
    if is_listing := not (layer.values or layer.unset or reset):
        click.echo(_listing(new, client.machines()))
        reinstalled = _repair_versions(client, options)
    for machine, problem in _differing_machines(client, KIND).items():
        changes[machine] = (*changes.get(machine, ()), f"! {problem}")
    behind = _behind(client, is_complete=is_complete)
    # A reset also removes what no difference shows, such as the settings for a machine that has left.
    is_for_all = reset and (stored is None or not is_complete or _contents(old) != _contents(new))
    # So does --unset, or the cluster would go on expecting what that machine has done.
    is_for_all |= bool(layer.unset) and not any(changes.values()) and _contents(old) != _contents(new)
    is_for_all |= consequences.restarts_workers
    machines = [each for each, lines in changes.items() if lines or is_for_all or each.name in behind]
    if last and not is_complete and not (machines and _is_halted(client)):
        _warn_of_incomplete(last.title)
    if machines:
        sealed = SettingsFile(signer, new, list(changes))
        details = [*_grouped(changes), *consequences.lines([each for each in machines if changes[each]] or machines)]
        losses = find_losses(client.api, remote, {each: values[each] for each in machines}, own)
        client.start(_ordered_by(consequences, losses, _proposal(title, machines, sealed, base, details)), options)
    elif not is_listing:
        click.echo("No machine would change.")
    for machine, problem in reinstalled.items():
        changes[machine] = (f"! {problem}", *changes[machine])
    return [
        {
            "name": machine.name,
            "has_changes": machine in machines or machine in reinstalled,
            "changes": lines,
            "settings": {".".join(key): value.shown for key, value in values_for(new, machine).items()},
        }
        for machine, lines in changes.items()
    ]


def _warn(warnings: Iterable[str]) -> None:
    for warning in warnings:
        click.echo(f"Warning: {printable(warning)}.", err=True)


def _plan(
    client: RolloutClient, remote: RemoteClient, definition: Definition, values: Changes, own: OwnReader
) -> tuple[dict[Machine, tuple[str, ...]], Consequences]:
    """Return each machine's difference, and what that does to Kubernetes. Raises OperationError if it is refused."""
    check_subnet(values, own, [each["address"] or "" for each in client.api.status()["machines"]])
    changes = plan_changes(remote, values, own)  # first, because it asks all machines at once
    consequences = find_consequences(cluster_settings_of(client.machines()), definition, values, own)
    consequences.refuse()
    return changes, replace(consequences, exposure=exposure_lines(client.api, values, own))


def _ordered_by(consequences: Consequences, losses: Losses, proposal: Proposal) -> Proposal:
    """Return the rollout with the backup and the order of the machines that its changes need."""
    masters_first = consequences.restarts_workers
    return replace(
        proposal,
        details=[*proposal.details, *losses.lines],
        canary=not masters_first,
        masters_first=masters_first,
        needs_backup=consequences.needs_backup or losses.needs_backup,
    )


def _require_applied(names: Sequence[str], layers: Sequence[Layer]) -> None:
    for name in names:
        if not any(is_below(key, [name]) for layer in layers for key in layer.values):
            raise OperationError(
                f"{name!a} has not been set by kairos apply. To list the applied settings, run: kairos apply"
            )


def _contents(layers: Sequence[Layer]) -> set[tuple[Selector, Key, str]]:
    return {(layer.selector, key, value.yaml) for layer in layers for key, value in layer.values.items()}


def _proposal(
    title: str, machines: Sequence[Machine], sealed: SettingsFile, base: Mapping[str, Any], details: Sequence[str]
) -> Proposal:
    return Proposal(
        kind=KIND,
        title=title,
        machines=machines,
        target=sealed.target,
        previous=base,
        details=details,
        upload=sealed.upload,
        canary=True,
        is_lasting=True,
    )


def applied_layers(client: RolloutClient, signer: Signer) -> list[Layer]:
    """Return the settings of the last complete rollout. Raises KairosError."""
    return with_successors(_layers(signer, client.current_target(KIND) or {}), client.successors)


def replace_layers(
    client: RolloutClient, signer: Signer, change: tuple[Sequence[Layer], Sequence[Layer]], title: str, options: Options
) -> Mapping[str, Any]:
    """Roll out a change from the `applied_layers` to new ones, and return the new target. Raises KairosError."""
    old, new = change
    base = client.current_target(KIND) or {}
    last = client.orders().get(KIND)
    is_complete = last is None or last.target == base
    if last and not is_complete and not _is_halted(client):
        _warn_of_incomplete(last.title)
    changes = {each: describe_difference(values_for(old, each), values_for(new, each)) for each in client.machines()}
    behind = _behind(client, is_complete=is_complete)
    sealed = SettingsFile(signer, new, list(changes))
    machines = [each for each, lines in changes.items() if lines or each.name in behind]
    client.start(_proposal(title, machines, sealed, base, _grouped(changes)), options)
    return sealed.target


def _is_halted(client: RolloutClient) -> bool:
    """Return True if the last rollout has halted. The plan of the next one says so itself."""
    return any(each.kind == KIND and each.status is Status.HALTED for each in client.summaries())


def _warn_of_incomplete(title: str) -> None:
    click.echo(f"Warning: the rollout '{title}' has not completed, so this plan leaves out its changes.", err=True)


def _listing(layers: Sequence[Layer], machines: Sequence[Machine]) -> str:
    """Format the applied settings of each machine, without the marks of a difference."""
    added = {each: describe_difference({}, values_for(layers, each)) for each in machines}
    lines = _grouped({each: tuple(line.removeprefix("+ ") for line in found) for each, found in added.items()})
    return "\n".join(["These settings are applied:", *lines]) if lines else "No settings are applied."


def _read(file: Path, machines: Sequence[Machine], *, allow_missing_plugins: bool = False) -> Values:
    engine = next((each.engine for each in machines if each.is_master and each.engine), "")
    values, warnings = read_partial_config(file, engine=engine, allow_missing_plugins=allow_missing_plugins)
    if any(key[:2] == ("p2p", "plugins") and not is_protected(".".join(key)) for key in values):
        warnings += _check_plugins(file, engine, allow_missing_plugins=allow_missing_plugins)
    else:  # these may depend on the machines' own files, so they are only warnings
        problems = check_partial_plugins(file, engine=engine)
        warnings += [*problems.errors, *problems.warnings, *problems.missing]
    if own := [key for key in values if is_protected(".".join(key))]:
        names = ", ".join(".".join(key) for key in own)
        warnings.append(f"only a machine's own files can set these settings, so they are ignored: {names}")
    for warning in warnings:
        click.echo(f"Warning: {printable(warning)}", err=True)
    if len(own) == len(values):
        raise OperationError(f"{file} has no setting that kairos apply can change. To remove a setting, use --unset")
    return {key: value for key, value in values.items() if key not in own}


def _check_plugins(file: Path, engine: str, *, allow_missing_plugins: bool) -> list[str]:
    """Raise OperationError for a choice of plugins that the machines cannot try. Return the warnings about it."""
    problems = check_partial_plugins(file, engine=engine)
    if ("engine", engine) in problems.turned_off:  # like a change of p2p.plugins.engine, this can delete data
        raise OperationError(
            f"nothing was changed, because only a machine's own files can turn off its engine, {engine}"
        )
    if ("job", "fleet") in problems.turned_off:
        raise OperationError(
            "nothing was changed, because the job fleet applies the settings. Turn it off in each machine's own files"
        )
    if problems.errors:
        raise OperationError("\n".join(problems.errors))
    if problems.misspelt and not allow_missing_plugins:  # each machine checks the other missing names itself
        advice = "If the machines have plugins that this computer lacks, add --allow-missing-plugins"
        raise OperationError("\n".join((*problems.missing, advice)))
    return [*problems.warnings, *problems.missing]


def _selector(client: RolloutClient, nodes: Sequence[str], role: str | None, sites: Sequence[str]) -> Selector:
    machines = client.machines()
    known = sorted({each.site for each in machines if each.site})
    for site in sites:
        if site not in known:
            raise OperationError(
                f"no machine is at the site {site!a}. The sites are: {printable(', '.join(known)) or 'none'}"
            )
    peers = {str(client.find(name).peer) for name in nodes}
    selector = Selector(tuple(sorted(peers)), role or "", tuple(sorted(set(sites))))
    if not any(selects(selector, each) for each in machines):
        raise OperationError("no machine matches this selection. See: kairos status")
    return selector


def _layers(signer: Signer, target: Mapping[str, Any]) -> list[Layer]:
    """Fetch and decrypt the settings that `kairos apply` has set. Raises OperationError."""
    try:
        return open_layers(signer, target)[0]
    except OperationError as error:
        raise OperationError(
            f"cannot read the settings applied so far: {error}. To replace them all, "
            "and lose those that FILE lacks, run: kairos apply --reset [FILE]"
        ) from None


def _behind(client: RolloutClient, *, is_complete: bool) -> set[str]:
    """Return the names of the machines that may not have the settings of the last complete rollout."""
    summary = next((each for each in client.summaries() if each.kind == KIND), None)
    rows = summary.machines if summary else []
    failed = {row["name"] for row in rows if row["step"] == "failed"}
    changed = {row["name"] for row in rows if row["step"] == "done"}
    names = {each.name for each in client.machines() if KIND in each.accepts}
    if is_complete and summary and summary.has_completed and summary.status is Status.ABORTED:
        return names - changed  # after an abort, no machine catches up by itself
    return names & (failed if is_complete else changed)


def _title(file: Path | None, *, is_removal: bool) -> str:
    if file:
        return f"Apply {printable(file.name)[:80]}"
    return "Remove settings" if is_removal else "Apply settings"


def _grouped(changes: Mapping[Machine, tuple[str, ...]]) -> list[str]:
    """Format the changes to the settings. Machines with identical changes are listed together."""
    groups: dict[tuple[str, ...], list[Machine]] = {}
    for machine, lines in changes.items():
        groups.setdefault(lines, []).append(machine)
    text = []
    for lines, machines in groups.items():
        text += [f"{names_of(machines)}:", *(f"  {printable(line)}" for line in lines)] if lines else []
    return text


def _differing_machines(client: RolloutClient, kind: str) -> dict[Machine, str]:
    """Return the machines that a rollout of this kind can repair, each with its problem."""
    repairable = (each for each in client.differences if REPAIR in read_details(each, each["remedy"])["commands"])
    problems = {each["peer"]: each["problem"] for each in repairable if each["kind"] == kind}
    return {each: problems[str(each.peer)] for each in client.machines() if str(each.peer) in problems}


def _repair_versions(client: RolloutClient, options: Options) -> dict[Machine, str]:
    """Give the cluster's version of Kubernetes to each machine that runs another one, and return their problems."""
    if not (machines := _differing_machines(client, KUBERNETES)):
        return {}
    target = client.definition["targets"][KUBERNETES]
    last = client.orders()[KUBERNETES]
    proposal = Proposal(
        kind=KUBERNETES,
        title=f"Install Kubernetes {target['version']}",
        machines=list(machines),
        target=target,
        previous=last.previous if last.target == target else None,
        details=[f"{each.name}: {problem}" for each, problem in machines.items()],
        drained=drained_for(target["version"], machines),
        is_lasting=True,
        masters_first=True,
    )
    client.start(proposal, options)
    return machines
