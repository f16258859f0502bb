"""The offer to restore volumes, at the end of a command that has given up a machine."""

from __future__ import annotations

import shlex
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace

import click

from kairos_app.api.client import NotFoundError
from kairos_app.cli.options import api_option
from kairos_app.cli.progress import Progress, ask, yes_option
from kairos_core import ControlError, KairosError
from kairos_sdk.offsite.destination import Destination
from kairos_volumes.catalog.backups import Document
from kairos_volumes.cli.choices import Doubt
from kairos_volumes.cli.client import JOIN_TIME, VolumeClient, say
from kairos_volumes.cli.directing import carry_out, wait_for_pods, wait_until_scheduled
from kairos_volumes.cli.outside_copy import OutsideCopy
from kairos_volumes.cli.plans import Plan
from kairos_volumes.cli.restoring import choose_plan, explain, warn_of_offline_holders, warn_of_other_work
from kairos_volumes.cli.sources import OutsideSource, Source
from kairos_volumes.places import Place

WAIT = 6 * 3600
"""Seconds to wait for one restore."""

REPEAT_TIME = 300
"""Seconds to wait until a master has repeated an order. It waits 120 for a Node, and as long for a silent machine."""


@click.command()
@yes_option()
@api_option
def restore_stranded(yes: bool, api: str | None, destination: Destination | None = None) -> None:
    """Offer to restore the volumes of lost machines."""
    client = VolumeClient(api)
    if destination is None:
        _restore_all(client, _volumes(client), Source(client), yes=yes)
    elif (volumes := _wait_for_volumes(client)) is not None:
        copy = OutsideCopy(destination)
        source = OutsideSource(client, copy, asks_holders=True)
        for claim in sorted(copy.claims - {each["claim"] for each in volumes}):
            say(f"The cluster has no claim {claim}. For its backup: {_command(claim, source)} --into NEW_CLAIM")
        _restore_all(client, volumes, source, yes=yes)


def _restore_all(client: VolumeClient, volumes: Sequence[Document], source: Source, *, yes: bool) -> None:
    handled: set[str] = set()
    plans = []
    failed = []
    for listed in sorted(volumes, key=lambda each: each["mode"] == "no"):
        claim = listed["claim"]
        if (listed.get("group") or claim) in handled:
            continue
        try:
            volume = _after_repeated_order(client, listed) if listed["is_stranded"] else listed
            if volume is None or not _announce(volume, source, yes=yes):
                continue
            handled.add(volume.get("group") or claim)
            if plan := _offer(client, volume, source, yes=yes):
                plans.append(plan)
        except KairosError as error:
            _say_error(error)
            failed.append(claim)
    # One application may need another, so none is waited for until all have their data.
    unready = [plan.claims for plan in plans if not _becomes_ready(client, plan)]
    if failed:
        raise ControlError(f"not restored: {', '.join(failed)}. To try again: {_command(failed[0], source)}")
    if unready:
        raise ControlError(f"the volumes are restored, but the pods of {', '.join(unready)} are not ready")


def _command(claim: str, source: Source) -> str:
    return shlex.join(["kairos", "volume", "restore", claim, *source.options])


def _wait_for_volumes(client: VolumeClient) -> Sequence[Document] | None:
    """Wait until a restored master lists the volumes. Return None if the agent lacks the plugin."""
    progress = Progress(JOIN_TIME)
    while True:
        try:
            return list(client.listing()["volumes"])
        except NotFoundError:
            return None
        except ControlError as error:
            if progress.is_over:
                raise ControlError(
                    f"no volume was restored: {str(error).rstrip('.')}. When `kairos volume list` works, run for each "
                    "application: kairos volume restore CLAIM --from DESTINATION"
                ) from None
            progress.report(f"Waiting for the list of volumes: {error}")
            progress.pause(2)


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


def _announce(volume: Document, source: Source, *, yes: bool) -> bool:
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
        say(f"If that machine is lost: {_command(claim, source)}")
    return not yes


def _offer(client: VolumeClient, volume: Document, source: Source, *, yes: bool) -> Plan | None:
    """Restore a volume with its group if the operator agrees, and return the plan. Raises KairosError."""
    claim = volume["claim"]
    client.wait_for_nodes(claim, None)
    application = client.application(claim)
    is_needed_empty = volume["mode"] == "no" and application.expects_pods
    if not (is_needed_empty or any(source.of(application).values())):
        if volume["mode"] != "no" and (reason := source.explain_absence(claim)):
            raise ControlError(reason)
        say("No online machine has a backup of it.")
        return None
    try:
        plan = replace(choose_plan(application, source, (), None, yes=yes), options=source.options)
    except Doubt as doubt:
        raise ControlError(doubt.advice(["kairos", "volume", "restore", claim], source.options)) from None
    explain(plan)
    warn_of_offline_holders(client, plan)
    warn_of_other_work(client, application, plan.target)
    if not (yes or ask(f"Restore {plan.claims}?", default=volume["is_stranded"])):
        say(f"To restore it later: {_command(claim, source)}")
        return None
    with ExitStack() as stack:
        carry_out(client, source.serve(plan, stack), WAIT, yes=yes)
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
