"""The offer to restore volumes, at the end of a command that has given up a machine."""

from __future__ import annotations

import time
from collections.abc import Sequence

import click

from kairos_app.api.client import NotFoundError
from kairos_app.cli.options import api_option
from kairos_app.cli.progress import ask, yes_option
from kairos_core import ControlError, KairosError
from kairos_volumes.catalog.backups import Document
from kairos_volumes.cli.client import VolumeClient, say
from kairos_volumes.cli.directing import carry_out, wait_for_pods, wait_until_scheduled
from kairos_volumes.cli.plans import Plan
from kairos_volumes.cli.restoring import Source, choose_plan, explain, warn_of_offline_holders, warn_of_other_work
from kairos_volumes.places import Place

WAIT = 6 * 3600
"""Seconds to wait for one restore."""

REPEAT_TIME = 300
"""Seconds to wait until a master has repeated an order. It waits 120 for a Node, and as long for a silent machine."""


@click.command()
@yes_option()
@api_option
def restore_stranded(yes: bool, api: str | None) -> None:
    """Offer to restore the volumes of lost machines."""
    client = VolumeClient(api)
    handled: set[str] = set()
    plans = []
    failed = []
    for listed in sorted(_volumes(client), key=lambda each: each["mode"] == "no"):
        claim = listed["claim"]
        if (listed.get("group") or claim) in handled:
            continue
        try:
            volume = _after_repeated_order(client, listed) if listed["is_stranded"] else listed
            if volume is None or not _announce(volume, yes=yes):
                continue
            handled.add(volume.get("group") or claim)
            if plan := _offer(client, volume, yes=yes):
                plans.append(plan)
        except KairosError as error:
            _say_error(error)
            failed.append(claim)
    # One application may need another, so none is waited for until all have their data.
    unready = [plan.claims for plan in plans if not _becomes_ready(client, plan)]
    if failed:
        raise ControlError(f"not restored: {', '.join(failed)}. To try again: kairos volume restore {failed[0]}")
    if unready:
        raise ControlError(f"the volumes are restored, but the pods of {', '.join(unready)} are not ready")


def _volumes(client: VolumeClient) -> Sequence[Document]:
    try:
        volumes: Sequence[Document] = client.listing()["volumes"]
        if any(each["progress"] for each in volumes):  # a restore that waits for the lost machine ends now
            time.sleep(2)
            volumes = client.listing()["volumes"]
    except NotFoundError:  # the agent lacks the plugin
        return ()
    except ControlError as error:
        click.echo(f"The volumes were not checked: {error} See: kairos volume list", err=True)
        return ()
    return volumes


def _after_repeated_order(client: VolumeClient, volume: Document) -> Document | None:
    """Wait until a restored cluster knows where a volume is. Return None if that depends on an offline machine.

    The volume may only seem stranded, because it has left the lost machine since the cluster's backup. A restore would
    then give up the writes since the volume's last backup. Raises ControlError.
    """

    def is_ahead(volume: Document) -> bool:
        return Place.from_json(volume.get("place")).is_ahead

    def is_decided(volume: Document) -> bool:
        return not is_ahead(volume) or bool(volume["order"]["is_target_offline"])

    claim = volume["claim"]
    volume = client.wait(claim, is_decided, "waiting until a master has repeated its last move or restore", REPEAT_TIME)
    if not is_ahead(volume):
        return volume
    say(f"The last move or restore of the volume {claim} was to {volume['order']['node']}, which is offline.")
    say(f"If that machine is lost: kairos volume restore {claim}")
    return None


def _announce(volume: Document, *, yes: bool) -> bool:
    """Say what has happened to a volume, if anything. Return True if a restore should be offered."""
    claim = volume["claim"]
    if volume["progress"]:
        say(f"The volume {claim} is being restored: {volume['progress']}. See: kairos volume list")
    if volume["is_stranded"]:
        say(f"The volume {claim} is stranded: the machine with its data is gone.")
        return True
    if volume["progress"] or volume["is_online"] or not volume["machines"]:
        return False
    say(f"The volume {claim} is on {volume['node']}, which is offline.")  # such as the master before a restore
    if yes:  # it may return with newer data, so only a person decides
        say(f"If that machine is lost: kairos volume restore {claim}")
    return not yes


def _offer(client: VolumeClient, volume: Document, *, yes: bool) -> Plan | None:
    """Restore a volume with its group if the operator agrees, and return the plan. Raises KairosError."""
    claim = volume["claim"]
    client.wait_for_nodes(claim, None)
    application = client.application(claim)
    is_needed_empty = volume["mode"] == "no" and application.expects_pods
    if not (is_needed_empty or any(client.backups(each["claim"]) for each in application.volumes)):
        say("No online machine has a backup of it.")
        return None
    plan = choose_plan(application, Source(client), (), None, yes=yes)
    explain(plan)
    warn_of_offline_holders(client, plan)
    warn_of_other_work(client, application, plan.target)
    if not (yes or ask(f"Restore {plan.claims}?", default=volume["is_stranded"])):
        say(f"To restore it later: kairos volume restore {claim}")
        return None
    carry_out(client, plan, WAIT, yes=yes)
    wait_until_scheduled(client, plan)
    return plan


def _becomes_ready(client: VolumeClient, plan: Plan) -> bool:
    try:
        wait_for_pods(client, plan, WAIT)
    except KairosError as error:
        _say_error(error)
        return False
    return True


def _say_error(error: KairosError) -> None:
    for line in str(error).splitlines():
        say(line)
