"""The plan, the handover and the messages that a restore shares with a change of the masters."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import click

from kairos_app.cli.activities import warn_of_activities
from kairos_app.cli.kubeconfig import kubectl_follows_masters
from kairos_app.cli.output import print_line, say
from kairos_app.cli.progress import confirm
from kairos_core import PeerId
from kairos_fleet.client.rollouts import Options
from kairos_fleet.keys import theft
from kairos_fleet.recovery.choices import Machine, restarted_pods
from kairos_fleet.recovery.colleagues import Colleagues
from kairos_fleet.recovery.definition import Rollback
from kairos_fleet.recovery.session import Session, Source
from kairos_sdk.text import clean

PROBE = "0"
"""The origin in a dry run."""

FETCH_KUBECONFIG = "Fetch your kubeconfig again: kairos get-kubeconfig --merge"


def hand_over(
    session: Session,
    source: Source,
    masters: Sequence[Machine],
    rollback: Rollback,
    prepare: Callable[[Session, Source, Machine], None] | None = None,
) -> Rollback:
    """Restore a backup on the first of the new `masters`. `prepare` is the last step before. Raises KairosError."""
    target, *others = masters
    say(f"Preparing the backup on {target.name}.")
    origin = rollback.stage(target, source)
    rollback.order(origin, {PeerId.parse(each.peer) for each in masters})
    if prepare:
        prepare(session, source, target)
    session.order(restore=target.peer, origin=origin, add=[each.peer for each in others])
    say(f"{target.name} takes over, also if you stop this command.")
    return rollback


def side_effects(session: Session, target: Machine, returning: Sequence[Machine] = ()) -> list[str]:
    """Return the lines of a plan about the new master's pods, the other masters, and colleagues' kubeconfigs.

    The `returning` machines remain masters.
    """
    others = [each for each in session.cluster.masters if each.name != target.name]
    forced = session.forced_masters(target.peer)
    kept = "its keys" if session.cluster.has_external_datastore else "its old data"
    return [
        *(line for each in (target, *returning) for line in restarted_pods(session.cluster, each)),
        *(f"- {each.name} keeps {kept} on disk, and {_rejoining(each, returning)}." for each in others),
        *(f"- The role that was set for {name} goes back to auto." for name in forced.values()),
        *Colleagues(session).plan(target, *returning),
    ]


def _rejoining(master: Machine, returning: Sequence[Machine]) -> str:
    if master.peer in {each.peer for each in returning}:
        return "remains a master"
    if master.alive:
        return "rejoins as a worker. All its pods stop, and are replaced"
    return "rejoins as a worker when it is online. Its pods start elsewhere, so make sure that it is off"


def replaced_pods(session: Session) -> list[str]:
    """Return the lines of a plan about the pods that a backup lacks."""
    lines = [
        "- Pods that are in the backup keep running. Newer ones stop, and those that they have replaced start again. "
        "The applications of these pods pause meanwhile, and so do DNS and the Ingress if their pods are among them."
    ]
    cluster = session.cluster
    nodes = [each for each in cluster.machines if each.has_pods and (each.alive or each not in cluster.masters)]
    if names := ", ".join(each.name for each in nodes if not session.stops_pods(each)):
        lines.append(
            f"- Kairos cannot stop the newer pods on {clean(names, 500)} first. Scale down any StatefulSet whose pods "
            "have started there since the backup, or two copies may run."
        )
    return lines


def stolen_keys(session: Session, uid: str | None = None) -> list[str]:
    """Return the line of a plan if a revoked machine has the keys of the cluster `uid`, by default the current one."""
    if not (revocations := session.signer.book.of("revoke")):
        return []
    holders = session.client.get("key-holders")["machines"]
    if uid is None:
        uid = next((row.get("uid", "") for row in holders), "")
    records = session.signer.book.signed_values(theft.PREFIX)
    # A revocation in the ledger may lack the record of which cluster's keys the machine had.
    unrecorded = (row["peer"] for row in holders if row["peer"] in revocations and row["peer"] not in records)
    names = [*theft.revoked_holders(records, uid), *(str(revocations[peer].body.get("name")) for peer in unrecorded)]
    return [f"- {theft.describe_restore(names)}"] if names else []


def finish(session: Session, result: str, timeout: float) -> None:
    """Wait for the masters, and print the result. Raises KairosError."""
    session.wait_for_masters(timeout)
    names = ", ".join(each.name for each in session.cluster.masters)
    if session.staged_id and not all(each.progress.checks_data for each in session.cluster.masters):
        say(f"The Kairos on {clean(names, 500)} is too old to check that the API server has the backup's data.")
    click.echo(f"{result} on {clean(names, 500)}.")


def advise_on_kubeconfig(session: Session) -> None:
    """After the masters have changed, ask for a new kubeconfig, unless kubectl finds them by itself."""
    if not kubectl_follows_masters(session.network_id):
        print_line(FETCH_KUBECONFIG)


def confirm_plan(session: Session, lines: list[str], question: str, options: Options) -> None:
    """Print a plan, and return if the user accepts it. A dry run exits here. Raises ControlError."""
    for line in lines:
        say(line)
    warn_of_activities(session.client)  # all machines lose the API server for a while
    if options.dry_run:
        click.get_current_context().exit()
    confirm(question, yes=options.yes)


def print_lines(lines: list[str]) -> None:
    """Print results, which may contain a peer's text."""
    for line in lines:
        click.echo(clean(line, 1000))
