"""`kairos revoke`: bans a stolen or lost machine from the network and the cluster, and prints the remaining steps."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.loss_handlers import key_holder_reason, revocation_records, warn_of_losses
from kairos_app.cli.machines.removal_checks import find_removal, warn_of_erasure
from kairos_app.cli.options import api_option, complete_nodes
from kairos_app.cli.output import printable
from kairos_app.cli.progress import Progress, confirm, no_wait_option, timeout_option, yes_option
from kairos_app.cli.security.rotate import CONFIRMATION_TIME, RotationPlan, find_row, plan_rotation, rotate
from kairos_app.cli.signing import Signer
from kairos_core.cluster.joining.node_name import kubernetes_name
from kairos_core.cluster.machine_lookup import is_peer_id, other_cluster_message
from kairos_core.errors import ControlError
from kairos_core.interfaces.loss import Loss
from kairos_core.model import PeerId
from kairos_core.trust.signed_orders import REVOKE, revoked_at

Subject = Mapping[str, Any]
"""A node, as `api.orders.SubjectShape` describes it."""

LIMITS = """\
Limits of a revocation:
- Its kubelet's certificate stays valid, and with k3s so does the workers' join token. Masters now delete new nodes
  that belong to no member, but that takes seconds: close port 6443 to all but the VPN (p2p.vpn.firewall), and check
  `kubectl get nodes` for unknown nodes that joined earlier.
- Anyone who has the machine can read its disk. Disconnected machines trust it until they receive the revocation.
- It does not lock out someone who has the operator key. For that: kairos operator create --replace"""

OF_A_MASTER = """\
A master has the keys of the cluster's CA and all Secrets. Anyone who has it and can reach port 6443 is a cluster
admin. Only a new CA or a new, empty cluster removes that access, and a restore does not:
kairos cluster new-generation --force"""

OF_A_KEY_HOLDER = """\
It has had the keys of the cluster's CA and all Secrets. Anyone who has copied them, or recovers them from its disk, is
a cluster admin. Only a new CA or a new, empty cluster removes that access, and a restore does not:
kairos cluster new-generation --force"""

OF_THE_HTTPS_CA = """\
If HTTPS was enabled, it also had the key of the CA for .kairos names, which stays valid for up to five years, even
after a new cluster. Run `kairos https untrust` on each device that trusts the root certificate, and replace the
operator key before you enable HTTPS again."""

OF_THE_DATABASE = """\
A master has the password of the external database, and so has a worker whose configuration names it. Whoever reaches
the database with it can read and change all objects, including Secrets. Change the password in the database, put the
new p2p.auto.ha.external_db into a file, and run: kairos apply FILE --role master"""

OF_A_LAPTOP = """\
This does not lock out someone who has the operator key: their laptop gets a new identity when its bridge starts again,
and joins with that key. Its kubeconfig stays valid too. To lock an administrator out, follow "Remove an administrator"
in the manual, which replaces the key: kairos operator create --replace"""


@click.command()
@click.argument("node", shell_complete=complete_nodes)
@click.option(
    "--without",
    multiple=True,
    metavar="NODE",
    shell_complete=complete_nodes,
    help="Also withhold the new secret from this machine.",
)
@click.option("--force", is_flag=True, help="Revoke the machine even if it is a master.")
@yes_option()
@timeout_option(CONFIRMATION_TIME, "How long to wait for the new secret, and then for the deletion of the node.")
@no_wait_option("Return when the revocation and the new secret are sent.")
@click.option("--dry-run", is_flag=True, help="Show the plan, and change nothing.")
@api_option
def revoke(  # noqa: PLR0913 - one for each option
    node: str,
    without: tuple[str, ...],
    force: bool,
    yes: bool,
    api: str | None,
    *,
    dry_run: bool = False,
    timeout: float = CONFIRMATION_TIME,
    no_wait: bool = False,
) -> None:
    """Permanently ban a stolen or lost machine.

    NODE is a machine name, a peer id, or the last eight characters of a peer id. All other machines reject it and get a
    new network secret, and a master deletes its pods and its node. It is safe to run the command again.

    This does not lock out an administrator's laptop. Only a new operator key does: kairos operator create --replace
    """
    signer = Signer.require_operator_key(ApiClient(api), "revoke a machine")
    subject = _find(signer, node)
    other = signer.other_cluster(subject)
    if other and not (force and is_peer_id(node)):  # a stolen machine can report any network id
        advice = f"If you have no such cluster, ban the machine permanently: kairos revoke {subject['peer']} --force"
        raise ControlError(f"{other_cluster_message(node, other)}. {advice}")
    if not dry_run:
        signer.require_contact()
    _check(subject, force=force)
    left_out = {PeerId.parse(each["peer"]) for each in (subject, *(_find(signer, name) for name in without))}
    plan = _plan(signer, left_out)
    loss = Loss(api=api, peer=subject["peer"], name=subject["name"])
    past = "" if subject["is_master"] else key_holder_reason(loss)
    # A stolen node can call itself a bridge, so this changes only the text.
    is_laptop = not (subject["is_master"] or past or other) and _is_bridge(signer, subject)
    click.echo("\n".join(_announcement(subject, plan, past, other, is_laptop=is_laptop)))
    if signer.client.status().get("has_external_datastore"):
        click.echo(OF_THE_DATABASE)
    warn_of_erasure(signer.client, find_removal(signer.client, subject["peer"]))
    warn_of_losses(api, subject["peer"])
    if dry_run:
        return
    confirm(
        "Revoke it? Say no if a machine above is not yours",
        yes=yes,
        advice="To also exclude an unknown machine, add: --without NODE",
    )
    signer.send(signer.sign(REVOKE, subject["peer"], _body(signer, subject)))
    revoked = f"The present identity of {_label(subject)}" if is_laptop else _label(subject)
    click.echo(f"{revoked} is revoked.")
    if no_wait:
        timeout = 0
    if plan is not None:
        rotate(signer, plan, timeout)
    signer.confirm_undisputed()
    _record(signer, loss)
    report = _await_report(signer, subject, timeout)
    if is_laptop and not (report.get("secrets") or report.get("message")):
        click.echo(OF_A_LAPTOP)
    else:
        click.echo("\n".join(map(printable, _outcome(subject, report))))
        click.echo(f"{LIMITS}\n{OF_A_MASTER}\n{OF_THE_HTTPS_CA}" if subject["is_master"] else LIMITS)
    if plan is None:
        raise ControlError(
            "the network secret was not rotated, so the revoked machine can rejoin with a new identity. See: kairos "
            "rotate"
        )


def _record(signer: Signer, loss: Loss) -> None:
    """Sign what plugins record about the revoked machine. The first record stays. Raises ControlError."""
    signed = signer.book.signed_values()
    for key, value in revocation_records(loss).items():
        if key not in signed:
            signer.set_value(key, value)


def _find(signer: Signer, text: str) -> Subject:
    """Look up a machine, even if it is revoked, removed, or has been offline for days. Raises ControlError."""
    revoked = {order.subject: {"name": "", **order.body} for order in signer.book.of(REVOKE).values()}
    known = {row["peer"]: {"name": row["name"]} for row in signer.client.get("members")["members"]} | revoked
    with suppress(ControlError):  # the member list omits a machine after `kairos node remove`
        removed = signer.client.get("machines", text, "removal")
        known.setdefault(removed["peer"], {"name": removed["name"]})
    listed = {row["peer"]: row for row in signer.client.get("machines")}
    rows = {peer: {"peer": peer, "name": row["name"]} for peer, row in known.items()} | listed
    # Elsewhere a name means the online machine, but a stolen machine is often the offline one.
    peer = text if is_peer_id(text) else find_row(rows.values(), text, "is known", preferred=listed)["peer"]
    subject = signer.subject(peer)
    if subject["node"] or not (row := known.get(subject["peer"])):
        return subject
    return {**subject, "node": row["name"] and kubernetes_name(row["name"]), **row}


def _is_bridge(signer: Signer, subject: Subject) -> bool:
    rows = signer.client.get("machines")
    return any(row["peer"] == subject["peer"] and row["kind"] == "operator" for row in rows)


def _body(signer: Signer, subject: Subject) -> dict[str, Any]:
    """Return the body of a signed order that revokes a node. A repeated revocation keeps the date of the first."""
    at = subject["time"]
    if held := signer.book.get(REVOKE, subject["peer"]):
        at = min(at, revoked_at(held))
    return {"name": subject["name"], "node": subject["node"], "at": int(at)}


def _check(subject: Subject, *, force: bool) -> None:
    if subject["is_me"]:
        raise ControlError(
            f"{_label(subject)} is this machine. Run the command on another machine, or use: kairos leave"
        )
    if subject["is_master"] and not force:
        raise ControlError(
            f"{_label(subject)} is a master: revoking it destroys the cluster if too few other masters remain. "
            "Nothing was changed. Unless it was stolen, use kairos node remove. To revoke it anyway, use --force."
        )


def _plan(signer: Signer, without: set[PeerId]) -> RotationPlan | None:
    """Prepare a rotation of the network secret. Return None on failure, so that the revocation still goes ahead."""
    try:
        return plan_rotation(signer, without, force=True)
    except ControlError as error:
        click.echo(f"Warning: no rotation: {printable(str(error))}", err=True)
        return None


def _announcement(
    subject: Subject, plan: RotationPlan | None, past: str, other_cluster: str = "", *, is_laptop: bool = False
) -> Iterator[str]:
    role = "is a master" if subject["is_master"] else past or "is not a master"
    if other_cluster:
        role = f"may be a master of the cluster {other_cluster[:64]!a}"
    if is_laptop:
        role = "is a laptop or another computer with a bridge"
    answers = "answers" if subject["alive"] else "does not answer"
    yield f"{_label(subject)} {role}, and {answers}."
    if past:
        yield OF_A_KEY_HOLDER
        yield OF_THE_HTTPS_CA
    if is_laptop:
        yield "Only its present identity will be banned."
        yield OF_A_LAPTOP
    else:
        yield "It will be banned permanently. If it receives the revocation, it erases its Kubernetes and all its data."
    if keys := subject["values"]:
        yield "It wrote these names and values, which will be ignored. Set those that you need again:"
        yield from (f"  {printable(key)}" for key in keys)
    yield from plan.lines if plan else ()


def _await_report(signer: Signer, subject: Subject, timeout: float) -> Mapping[str, Any]:
    """Wait for a master's final report on the node's removal. On timeout, return the latest (maybe empty) report."""
    progress = Progress(timeout if subject["node"] else 0.0)
    while True:
        report = signer.subject(subject["peer"])["expulsion"] or {}
        if report.get("done") or report.get("message") or progress.is_over:
            return report
        progress.report(f"Waiting for a master to delete the node {subject['node']}")
        progress.pause()


def _outcome(subject: Subject, report: Mapping[str, Any]) -> Iterator[str]:
    node = subject["node"]
    secrets = report.get("secrets")
    if not node:
        yield "It has no known node in this cluster. If there is one: kubectl delete node NAME"
        return
    if report.get("done"):
        yield f"Its node {node} is drained and deleted, with all its pods."
    else:
        why = report.get("message") or "a ready master does that within minutes, unless another machine has the name"
        name = kubernetes_name(node).lower()
        yield f"Its node {node} is not removed yet: {why}."
        yield "Until it is, the machine can read its pods' Secrets, even changed ones. To do it by hand:"
        yield f"  kubectl delete node {name}; kubectl delete pods -A --force --field-selector spec.nodeName={name}"
    if secrets is None:
        yield "No master has listed the Secrets of its pods yet. Check later: kairos ledger get farewells"
    else:
        yield f"Secrets of its pods, which you should change: {', '.join(secrets) or 'none'}."
    yield "Pods that were evicted earlier are not included: Kubernetes evicts them after five minutes offline."


def _label(subject: Subject) -> str:
    return f"{printable(subject['name']) or 'The machine'} ({subject['peer'][-8:]})"
