"""Decides whether this machine creates a cluster, joins one, or stays as it is. No I/O."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from enum import Enum, auto

from kairos_core import EngineError, NodePlan
from kairos_engine_kubeadm.tokens import JoinSecrets


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """The saved state of what kubeadm has set up on this machine, or has started to set up.

    `ca_hash` is set once the cluster is known to exist, and then this machine never creates it again. `revocations` is
    the number of the workers' bootstrap token that this master has put into the cluster.
    """

    is_master: bool
    address: str
    ca_hash: str = ""
    secret: str = field(default="", repr=False)
    revocations: int = 0
    is_complete: bool = False

    def encode(self) -> str:
        return json.dumps(asdict(self), indent=1) + "\n"

    @classmethod
    def decode(cls, text: str) -> Membership:
        """Parse the JSON from `encode`, ignoring keys from newer Kairos versions. Raises ValueError or TypeError."""
        return cls(**{key: value for key, value in dict(json.loads(text)).items() if key in cls.__dataclass_fields__})

    def is_same_cluster(self, secrets: JoinSecrets) -> bool:
        """Return True if these join secrets belong to the cluster that this machine's saved state describes."""
        if secrets.ca_hash and self.ca_hash:
            return secrets.ca_hash == self.ca_hash
        return bool(self.secret) and secrets.secret == self.secret


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundFiles:
    """The Kubernetes files found on disk: the kubelet's kubeconfig, and data in `etcd_directory`."""

    has_kubeconfig: bool
    has_etcd_data: bool
    etcd_directory: str


class Action(Enum):
    """The next step that kubeadm must run."""

    NOTHING = auto()
    INIT = auto()
    JOIN = auto()


def next_action(plan: NodePlan, secrets: JoinSecrets, record: Membership | None, found: FoundFiles) -> Action:
    """Decide if kubeadm must create a cluster, join one, or do nothing. Raises EngineError if an admin must decide."""
    check_is_ours(record, found)
    known = record if record is not None and record.is_same_cluster(secrets) else None
    if known is not None and known.is_complete and known.is_master == plan.role.is_master:
        if known.is_master and found.has_etcd_data:
            _check_master(plan, known, found)
        if found.has_kubeconfig and (found.has_etcd_data or not known.is_master):
            return Action.NOTHING
    if plan.join is not None or plan.rejoin is not None:
        return Action.JOIN
    if secrets.ca_hash or (known is not None and known.ca_hash):
        raise EngineError(
            f"this master has lost its etcd data in {found.etcd_directory}, and no other master is up. It will not "
            "create a second cluster. Start another master. To lose the changes since the last backup, run: "
            "kairos restore"
        )
    return Action.INIT


def check_is_ours(record: Membership | None, found: FoundFiles) -> None:
    """Raise EngineError if this machine has the files of a cluster that Kairos did not set up."""
    if record is None and (found.has_kubeconfig or found.has_etcd_data):
        raise EngineError(
            "this machine belongs to a Kubernetes cluster that Kairos did not set up. Nothing was changed. "
            "To erase that cluster's data here and continue, run: kubeadm reset"
        )


def _check_master(plan: NodePlan, record: Membership, found: FoundFiles) -> None:
    """Raise EngineError if a master lost its files or changed address. Only an administrator may discard etcd data."""
    rejoin = f"if most masters are healthy: mv {found.etcd_directory}/member {found.etcd_directory}/member.old"
    if not found.has_kubeconfig:
        raise EngineError(f"this master has lost its files in /etc/kubernetes. Restore them, or {rejoin}")
    if record.address != plan.attachment.node_ip:
        raise EngineError(
            f"this master's address changed from {record.address} to {plan.attachment.node_ip}. Give the machine its "
            f"old address again, or {rejoin}"
        )
