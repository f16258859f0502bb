"""Finds the machines that `kairos apply` can bring back to the cluster's definition, and repairs their version."""

from __future__ import annotations

from kairos_fleet.definition.differences import REPAIR
from kairos_fleet.definition.record import KUBERNETES
from kairos_fleet.kubernetes.target import minor_of
from kairos_fleet.rollout.client import Options, Proposal, RolloutClient
from kairos_fleet.rollout.planning import Machine


def differing_machines(client: RolloutClient, kind: str) -> dict[Machine, str]:
    """Return the machines that a rollout of this kind can repair, each with its problem."""
    problems = {
        each["peer"]: each["problem"] for each in client.differences if (each["kind"], each["remedy"]) == (kind, REPAIR)
    }
    return {each: problems[str(each.peer)] for each in client.machines() if str(each.peer) in problems}


def repair_versions(client: RolloutClient, options: Options) -> None:
    """Give the cluster's version of Kubernetes to each machine that runs another one. Raises KairosError."""
    if not (machines := differing_machines(client, KUBERNETES)):
        return
    target, last = client.definition["targets"][KUBERNETES], client.orders()[KUBERNETES]
    proposal = Proposal(
        kind=KUBERNETES,
        title=f"Install Kubernetes {target['version']}",
        machines=list(machines),
        target=target,
        previous=last.previous if last.target == target else None,
        details=[f"{each.name}: {problem}" for each, problem in machines.items()],
        drained=[each for each in machines if minor_of(each.kubernetes) not in (None, minor_of(target["version"]))],
        is_lasting=True,
        masters_first=True,
    )
    client.start(proposal, options)
