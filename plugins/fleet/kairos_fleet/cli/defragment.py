"""The command `kairos cluster defragment`."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.options import api_option
from kairos_app.cli.progress import timeout_option
from kairos_app.cli.signing import Signer
from kairos_core import ControlError
from kairos_fleet.client.remote import LONGEST_WAIT, RemoteClient
from kairos_fleet.client.rollouts import RolloutClient
from kairos_fleet.etcd.space import COMMAND, FULL, LOW, Space, read_space
from kairos_fleet.remote.request import Query
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.errors import OperationError
from kairos_sdk.text import format_size

Step = Callable[[Machine, str], tuple[Space, Space] | None]
"""Runs a step on a master. Returns the space before and after it, or None if the master has no etcd."""


@click.command()
@timeout_option(LONGEST_WAIT, "How long to wait for each master.")
@api_option
def defragment(api: str | None, timeout: float = LONGEST_WAIT) -> None:
    """Free space in etcd, and let a full etcd accept writes again.

    Drops etcd's history, defragments one master at a time, and ends the alarm NOSPACE. No object is deleted. Each
    master pauses while it is defragmented. Needs the operator key, if the network has one.

    If the objects themselves fill the quota, raise it on one master at a time, and restart its agent. For 4 GiB:

    \b
      k3s      add --etcd-arg=quota-backend-bytes=4294967296 to k3s.args
      k0s      set quota-backend-bytes: "4294967296" in
               spec.storage.etcd.extraArgs of k0s.config
      kubeadm  add --quota-backend-bytes=4294967296 to the command in
               /etc/kubernetes/manifests/etcd.yaml, and to the ConfigMap
               kubeadm-config
    """
    client = ApiClient(api)
    remote = RemoteClient(Signer.require(client, "defragment etcd"), timeout)

    def step(master: Machine, subject: str) -> tuple[Space, Space] | None:
        try:
            answer = remote.result(master, Query(subject=subject))
        except ControlError as error:
            raise OperationError(f"cannot defragment etcd on {master.name}: {error}") from None
        before = read_space(answer.get("before"))
        after = read_space(answer.get("after"))
        return (before, after) if before and after else None

    repair([each for each in RolloutClient(client).machines() if each.is_master], step)


def repair(masters: Sequence[Machine], step: Step) -> None:
    """Shrink the etcd of each online master, and then end the alarm if all of them have room. Raises OperationError."""
    if not any(each.is_alive for each in masters):
        raise OperationError("no master is online. See: kairos status")
    shrunk: list[tuple[Machine, Space]] = []
    for master in masters:
        if not master.is_alive:
            click.echo(f"{master.name}: skipped, because it is offline. When it is back, run again: {COMMAND}")
        elif spaces := step(master, "etcd-shrink"):
            click.echo(f"{master.name}: etcd uses {spaces[1]} (before: {format_size(spaces[0].size)})")
            shrunk.append((master, spaces[1]))
        else:
            click.echo(f"{master.name}: nothing to do, because it runs no etcd")
    if not shrunk:
        return
    master, fullest = max(shrunk, key=lambda each: each[1].share)
    advice = f"raise etcd's quota-backend-bytes on every master (see {COMMAND} --help)"
    if fullest.share >= FULL:
        raise OperationError(f"the cluster's objects fill etcd on {master.name}. First {advice}, then run: {COMMAND}")
    for master, _ in shrunk:  # the first ends the alarm; the others then report that at once
        step(master, "etcd-disarm")
    click.echo("etcd accepts writes.")
    if fullest.share >= LOW:
        click.echo(f"It is still {fullest.share:.0%} full. Delete objects that you do not need, or {advice}.")
