"""Prevents a machine from joining a different cluster, or from creating a second one after losing its data.

A controller without data and without a join token starts a new cluster, even when the init system starts it before the
agent runs. So the first master is given a token too, as soon as it has issued one; k0s ignores it while it has data.
Source: cmd/controller (needToJoin) and pkg/component/worker of k0sproject/k0s.
"""

from __future__ import annotations

from contextlib import suppress
from urllib.parse import urlsplit

from kairos_core import EngineError, NodePlan
from kairos_core.system.files import is_present
from kairos_engine_k0s.issuer import TOKENS, saved_tokens
from kairos_engine_k0s.launch import KUBELET_CONFIG, TOKEN, Launch
from kairos_engine_k0s.tokens import authority_in, authority_of, token_for, with_host
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.installed_files import Disk

_CA_KEY = "pki/ca.key"
_ETCD = "etcd/member/snap/db"


def rejoin_token(disk: Disk, launch: Launch, plan: NodePlan) -> str | None:
    """Return the join token that lets the first master rejoin the cluster after data loss; None if there is none."""
    token = saved_tokens(disk, launch).get("controller")
    shared = plan.cluster_token
    if token is None and plan.rejoin and shared and shared.get_secret_value().startswith("{"):
        with suppress(EngineError):  # once a master has replaced its tokens, the plan carries the newest
            token = token_for("controller", shared)
    host = urlsplit(plan.rejoin or "").hostname
    return with_host(token, host) if token and host else token


def check_data(disk: Disk, launch: Launch, plan: NodePlan) -> None:
    """Refuse to start a master that has lost its data and cannot rejoin. Raises EngineError."""
    has_joined = _has_joined(disk, launch)
    has_served = plan.rejoin is not None or is_present(disk.path(TOKENS))
    if not (launch.is_controller and has_served) or (has_joined and _exists(disk, launch, _CA_KEY)):
        return
    data = launch.data_directory
    if has_joined:
        raise EngineError(
            f"the CA key {data}/{_CA_KEY} is missing, so k0s would create a new certificate authority. Restore "
            f"{data}/pki from a backup. If other masters are running, you can delete {data} instead, and this master "
            "rejoins them."
        )
    if launch.is_first and plan.rejoin is None:
        raise EngineError(
            f"this master lost its data in {data} and sees no other master. Start one, or go back to a "
            "backup, without later changes: "
            f"kairos restore. To start an empty cluster instead, delete {TOKENS}"
        )
    if argument_value(launch.arguments, "token-file") is None:
        raise EngineError(
            f"this master lost its data in {data} and has no token to rejoin. On another master, run: k0s token create "
            "--role=controller. Save the output in a file here, and add --token-file=FILE to k0s.args"
        )


def rejoin_advice(disk: Disk, launch: Launch, plan: NodePlan) -> str:
    """Return instructions for rejoining a master that lost its data, or "" if the master needs no manual step.

    etcd refuses a new member with the address of an old one, and k0s logs that only at level debug.
    """
    if not (launch.is_controller and launch.spec.has_etcd) or _has_joined(disk, launch):
        return ""
    if plan.rejoin is None and not saved_tokens(disk, launch):  # it has never served this cluster
        return ""
    return (
        f"this master lost its data in {launch.data_directory}, and rejoins once its old etcd member is removed. On "
        f"another master, run: k0s etcd leave --peer-address={launch.spec.peer_address or 'ADDRESS'}"
    )


def has_token_of_another_cluster(disk: Disk, launch: Launch) -> bool:
    """Return True if k0s knows one certificate authority, and its join token has another. Raises EngineError."""
    if launch.token is None or not (known := known_authority(disk, launch)):
        return False
    return known != authority_of(launch.token.content).strip()


def known_authority(disk: Disk, launch: Launch) -> str:
    """Return the certificate authority that k0s has on this machine, or "". Raises EngineError."""
    data = launch.data_directory
    return (disk.read(f"{data}/pki/ca.crt") or authority_in(disk.read(f"{data}/{KUBELET_CONFIG}") or "")).strip()


def check_cluster(disk: Disk, launch: Launch, plan: NodePlan | None = None) -> None:
    """Reject a join token for a different cluster, unless this node can follow its masters there. Raises EngineError.

    It cannot if the token is the user's, or if it would serve the data of the old cluster.

    Before 1.33, a worker keeps the certificate authority of the first token that it tries, even if joining fails. Such
    a leftover is removed, else k0s could not join with the right token either.
    """
    if not has_token_of_another_cluster(disk, launch):
        return
    has_key = _exists(disk, launch, _CA_KEY)
    if not has_key and not _exists(disk, launch, KUBELET_CONFIG):
        disk.remove(f"{launch.data_directory}/pki/ca.crt")
    elif plan is None or plan.join is None or (launch.is_controller and has_key):
        raise EngineError(
            "this machine is already in another k0s cluster, and k0s would stay in it. "
            "If that cluster's data is no longer needed, run: kairos engine stop; k0s reset"
        )


def has_new_token(disk: Disk, launch: Launch) -> bool:
    """Return True if a changed join token requires a k0s restart. k0s ignores the token once it has joined."""
    before = disk.read(TOKEN) if TOKEN in disk.state().files else None
    return before != (launch.token.content if launch.token else None) and not _has_joined(disk, launch)


def _has_joined(disk: Disk, launch: Launch) -> bool:
    """Return True if this node has joined a cluster. It checks for the file that makes k0s ignore join tokens."""
    if not launch.is_controller:
        return _exists(disk, launch, KUBELET_CONFIG)
    return _exists(disk, launch, _ETCD if launch.spec.has_etcd else _CA_KEY)


def _exists(disk: Disk, launch: Launch, name: str) -> bool:
    return is_present(disk.path(f"{launch.data_directory}/{name}"))
