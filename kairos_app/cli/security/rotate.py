"""`kairos rotate`: replaces the secret of a running network. `kairos revoke` reuses `plan_rotation` and `rotate`."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.options import api_option, complete_nodes
from kairos_app.cli.output import print_line, printable
from kairos_app.cli.progress import Progress, confirm, no_wait_option, timeout_option, yes_option
from kairos_app.cli.signing import Signer, this_author
from kairos_core.cluster.machine_lookup import MachineNames, UnknownMachineError, find_machine
from kairos_core.cluster.machine_names import name_suggestion
from kairos_core.errors import ControlError
from kairos_core.model import PeerId
from kairos_core.trust.secret_versions import SecretVersionSigner, can_seal_to

Row = Mapping[str, Any]
"""A member or a pending machine, as `GET /api/v1/members` returns it."""

CONFIRMATION_TIME = 15.0
"""Seconds to wait for live machines to confirm the new secret. The rotation continues after a timeout."""

LIMITS = (
    "A rotation changes no password or certificate of Kubernetes, and does not protect traffic that was recorded "
    "before. For a stolen machine use: kairos revoke NODE. It does not lock out anyone who has the operator "
    "key; for that use: kairos operator create --replace"
)


@dataclass(frozen=True, slots=True)
class RotationPlan:
    """The machines that will receive a new network secret, and text that describes them to the administrator."""

    members: Sequence[Row]
    lines: Sequence[str]
    eras: Sequence[str]  # the secret versions that the agent uses


secret_timeout_option = timeout_option(
    CONFIRMATION_TIME,
    "How long to wait for the machines to confirm. Late machines are named, and get the secret later.",
)
secret_no_wait_option = no_wait_option("Do not wait for the machines to confirm.")


@click.command("rotate")
@click.option(
    "--without",
    multiple=True,
    metavar="NODE",
    shell_complete=complete_nodes,
    help="Exclude this machine; it then needs approval.",
)
@click.option("--force", is_flag=True, help="Exclude the workers that could not use the new secret.")
@yes_option()
@secret_timeout_option
@secret_no_wait_option
@api_option
def rotate_command(  # noqa: PLR0913 - one parameter for each option
    without: tuple[str, ...],
    yes: bool,
    api: str | None,
    *,
    force: bool = False,
    timeout: float = CONFIRMATION_TIME,
    no_wait: bool = False,
) -> None:
    """Rotate the network secret without downtime.

    Every member receives the new secret; offline members receive it when they return. Copies of the old cloud-config no
    longer allow a machine to join.
    """
    signer = Signer.require_operator_key(ApiClient(api), "rotate the network's secret")
    left_out = find_members(signer.client, without)
    plan = plan_rotation(signer, {PeerId.parse(row["peer"]) for row in left_out}, force=force)
    if left_out:
        click.echo(f"Left out: {labels(left_out)}.")
    click.echo("\n".join(plan.lines))
    confirm("Are all these machines yours?", yes=yes, advice="To exclude a machine: kairos rotate --without NODE")
    rotate(signer, plan, 0 if no_wait else timeout)
    click.echo(LIMITS)


def plan_rotation(signer: Signer, without: Collection[PeerId] = (), *, force: bool = False) -> RotationPlan:
    """Choose which machines will receive a new network secret. Raises ControlError if members would be locked out.

    Anyone with the old secret can add a member that cannot follow. So such a bridge is excluded, and with `force` such
    a worker too.
    """
    state = signer.client.get("members")
    _check_agent(state)
    excluded = {*without, *signer.book.revoked}
    members = [row for row in state["members"] if _peer(row) not in excluded and can_seal_to(_peer(row))]
    unable = [row for row in members if row["is_alive"] and not row["can_follow"]]
    machines = [row for row in unable if not row["is_bridge"]]
    cause = "its cloud-config lacks this operator key"
    if needed := [row for row in machines if not force or signer.subject(row["peer"])["is_master"]]:
        raise ControlError(
            f"a new network secret would lock out {labels(needed)}: {cause}. Check "
            "p2p.operator there, or exclude it: kairos rotate --without NODE. To exclude all such workers: kairos "
            "rotate --force"
        )
    members = [row for row in members if row not in unable]
    lines = [f"Locked out until you admit it, because {cause}: {labels(unable)}."] if unable else []
    return RotationPlan(members, (*_describe(members, is_first=not state["eras"]), *lines), state["eras"])


def _check_agent(state: Row) -> None:
    if state["is_waiting"]:
        raise ControlError(
            "this agent is pending approval, so it does not know the network's members. Start `kairos bridge` and "
            "run the command against the bridge"
        )
    own = [row for row in state["members"] if row["peer"] == state["me"] and not row["is_bridge"]]
    if not state["is_introduced"] and not own:
        raise ControlError(
            "`kairos bridge` has not reached any machine yet. Wait until the machines appear in: kairos status"
        )


def _describe(members: Sequence[Row], *, is_first: bool) -> Iterator[str]:
    count = sum(not row["is_bridge"] for row in members)
    machines = "machine" if count == 1 else "machines"
    yield f"New secret for {count} {machines}. Any other will need: kairos admit NODE"
    if new := [row for row in members if row["is_new"]]:
        heading = "Members" if is_first else "New since the last rotation"
        yield f"{heading}: {labels(new)}."
    if off := [row for row in members if not row["is_alive"]]:
        yield f"Offline, and updated on return: {labels(off)}."
    if 2 * len(off) > count:
        yield "Most machines do not answer. If this agent itself is cut off, its member list may be incomplete."
    if unable := [row for row in off if not row["can_follow"]]:
        yield f"Needs p2p.operator before it can return: {labels(unable)}."


def rotate(signer: Signer, plan: RotationPlan, timeout: float = CONFIRMATION_TIME) -> None:
    """Sign and send a new network secret, await the live machines' replies, and print a report. Raises ControlError."""
    machines, bridges = ([_peer(row) for row in plan.members if row["is_bridge"] is kind] for kind in (False, True))
    try:
        versions = SecretVersionSigner(signer.key, signer.book, secrets.token_bytes, author=this_author())
        orders = versions.rotate(machines, bridges, plan.eras)
    except ValueError as error:
        raise ControlError(
            f"{error}. This network has had too many secret rotations; create a new network token"
        ) from error
    signer.send(*orders)  # only the last order activates the secret, so an interruption changes nothing
    late = await_secret(signer.client, [row for row in plan.members if row["is_alive"]], timeout)
    if late:
        print_line(f"The network secret is rotated. Not confirmed yet by {labels(late)}; watch: kairos status")
    else:
        click.echo("The network secret is rotated, and every online member has the new secret.")
    if not signer.client.get("members")["needs_approval"]:
        print_line("Only new machines need a new cloud-config: kairos create-config --renew OLD-FILE")


def await_secret(client: ApiClient, rows: Sequence[Row], timeout: float = CONFIRMATION_TIME) -> list[Row]:
    """Wait until the given machines have the current network secret; return those that did not get it in time."""
    progress = Progress(timeout)
    while True:
        state = client.get("members")
        proven = {row["peer"] for row in state["members"] if row["has_secret"]}
        late = [row for row in rows if row["peer"] not in proven]
        if not late or state["is_waiting"] or progress.is_over:
            return late
        progress.report(f"Waiting for {len(late)} of {len(rows)} machines to confirm the network secret")
        progress.pause()


def find_row(rows: Iterable[Row], name: str, where: str, *, preferred: Collection[str] = ()) -> Row:
    """Return the row of the machine `name`. Of namesakes, the `preferred` peer ids are meant. Raises ControlError."""
    known = list(rows)
    try:
        return find_machine(name, known, lambda row: MachineNames.from_json(row, preference=row["peer"] in preferred))
    except UnknownMachineError:
        suggestion = name_suggestion(name, (row["name"] for row in known))
        advice = "Give its full peer id; to print it, run on that machine: kairos uuid"
        raise ControlError(f"no machine called {name!r} {where}. {suggestion or advice}") from None


def find_members(client: ApiClient, names: Iterable[str]) -> list[Row]:
    """Return the named members, of any cluster, since all share the network secret. Raises ControlError."""
    addresses = {row["peer"]: row["address"] for row in client.get("machines")}
    members = [{**row, "address": addresses.get(row["peer"])} for row in client.get("members")["members"]]
    return [find_row(members, name, "is a member") for name in names]


def labels(rows: Iterable[Row]) -> str:
    """Format machines as a list of names, each with its short peer id."""
    return ", ".join(
        f"{printable(row['name']) or 'a machine'} ({'bridge ' * row.get('is_bridge', False)}{_peer(row).short})"
        for row in rows
    )


def _peer(row: Row) -> PeerId:
    return PeerId.parse(row["peer"])
