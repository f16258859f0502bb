"""The file with which `kairos deploy` keeps a machine from being elected as a master."""

from __future__ import annotations

from kairos_deploy.machine import Machine

ROLE_FILE = "kairos_role.yaml"
ROLE_PATH = f"/etc/kairos/{ROLE_FILE}"

# A later run recognizes its own files by these texts, so they must not change.
WORKER = """\
# Written by kairos deploy, which found better machines for the masters.
# To let this machine become a master or a spare, delete this file, and restart the service kairos.
p2p:
  role: worker
"""
"""For a machine that cannot run etcd, in a cluster with several masters."""

WORKER_UNTIL_ELECTION = """\
# Written by kairos deploy, so that a better machine is elected as a master. It deletes this file after the election.
# If it was interrupted, run it again. Or delete this file, and restart the service kairos.
p2p:
  role: worker
"""
"""For a machine that suits less than others. If the role stayed, it could be no spare, and start no new cluster."""

ANY_ROLE = "# Written by kairos deploy. The role from an earlier cluster does not apply to this one.\np2p: {}\n"


def role_until_adopted(role: str) -> str:
    """Return the file with which the election confirms the role that a machine has in a running k3s cluster."""
    return (
        "# Written by kairos deploy --adopt, which deletes it at its end. If it was interrupted, run it again.\n"
        f"p2p:\n  role: {role}\n"
    )


def has_temporary_role(machine: Machine) -> bool:
    """Return True if the machine had `WORKER_UNTIL_ELECTION` when the deployment began."""
    return machine.facts.files.get(ROLE_PATH) == WORKER_UNTIL_ELECTION


def has_stale_role(machine: Machine) -> bool:
    """Return True if an erased machine still has its role: `kairos uninstall --purge` keeps /etc/kairos."""
    facts = machine.facts
    is_blank = not (facts.has("service") or facts.all("election"))
    return is_blank and facts.files.get(ROLE_PATH) == WORKER
