"""For authors of engines: sample Kubernetes configurations (plans) for each role and kind of network.

An engine's tests pass each plan and its settings to their `launch_of` function, and compare the result with a golden
file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Protocol

from kairos_core.errors import EngineError
from kairos_core.model import Attachment, Join, Manifest, NodePlan, Role
from kairos_core.settings import SecretStr
from kairos_sdk.service.definition import File

CLUSTER_TOKEN = "cluster-token"
"""The cluster token in the plan of an initialising master."""

WORKER_TOKEN = "workers-only"
"""The worker join token in each master's plan."""

_VPN = Attachment("kairos0", "10.1.0.7")
_ELASTIC = Attachment(None, "192.168.1.7", "192.168.1.110", (Manifest("kubevip.yaml", "kind: DaemonSet\n"),))

NETWORKS: Mapping[str, Attachment] = {
    "lan": Attachment(None, "192.168.1.7"),
    "vpn": _VPN,
    "vpn+eip": _VPN.merged(_ELASTIC),
    "eip": _ELASTIC,
    "none": Attachment(),
}
"""The possible attachments of a node: VPN, elastic IP, both, neither, and one without known addresses."""


def plan_of(role: Role, place: Attachment, join: Join | None = None, datastore: SecretStr | None = None) -> NodePlan:
    """Return a sample Kubernetes configuration for a node named edge-7.

    If `join` is not given, the configuration contains the cluster token.
    """
    return NodePlan(
        role,
        "edge-7",
        place,
        cluster_token=None if join else SecretStr(CLUSTER_TOKEN),
        join=join,
        datastore=datastore,
        tls_names=("edge-7", "192.168.1.7"),
        worker_token=SecretStr(WORKER_TOKEN) if role.is_master else None,
    )


def plans(networks: Mapping[str, Attachment], join: Join, datastore: SecretStr) -> Iterator[tuple[str, NodePlan]]:
    """Yield a named sample Kubernetes configuration for each role and network, with and without a database."""
    for role in (Role.MASTER, Role.CLUSTER_INIT, Role.HA, Role.WORKER):
        joined = join if role in (Role.HA, Role.WORKER) else None
        for network, place in networks.items():
            for database in (None, datastore):
                suffix = " external_db" if database else ""
                name = f"{role} {network}{suffix}"
                yield name, plan_of(role, place, joined, database)


def plans_of_master(block: str, join: Join, datastore: SecretStr) -> Iterator[tuple[str, NodePlan]]:
    """Yield sample Kubernetes configurations for testing a setting that is meant only for masters.

    Two of them are for masters, and one is for a worker.
    """
    vpn = NETWORKS["vpn"]
    yield f"master/ha vpn {block}", plan_of(Role.HA, vpn, join)
    yield f"master vpn external_db {block}", plan_of(Role.MASTER, vpn, datastore=datastore)
    yield f"worker vpn {block}", plan_of(Role.WORKER, vpn, join)


def plans_of_worker(block: str, join: Join) -> Iterator[tuple[str, NodePlan]]:
    """Yield sample Kubernetes configurations for testing a setting that is meant only for workers.

    One of them is for a worker, and one is for a master.
    """
    vpn = NETWORKS["vpn"]
    yield f"worker vpn {block}", plan_of(Role.WORKER, vpn, join)
    yield f"master vpn {block}", plan_of(Role.MASTER, vpn)


class Launch(Protocol):
    """How an engine starts Kubernetes: the fields that all engines have in common."""

    @property
    def service(self) -> str: ...

    @property
    def arguments(self) -> tuple[str, ...]: ...

    @property
    def environment(self) -> Mapping[str, SecretStr]: ...

    @property
    def manifests(self) -> tuple[File, ...]: ...


def described(launch: Launch, *others: str) -> str:
    """Format an engine's command for starting Kubernetes as text, for comparison with an expected file.

    The text includes the fake secrets, and the extra lines in `others`.
    """
    lines = [f"{launch.service}: {' '.join(launch.arguments)}"]
    lines += [f"{name}={secret.get_secret_value()}" for name, secret in launch.environment.items()]
    lines += others
    lines += [f"{file.path} {file.mode:o}" for file in launch.manifests]
    return "\n".join(f"    {line}" for line in lines)


def table[L: Launch](
    cases: Mapping[str, Iterable[Any]], launch_of: Callable[..., L], describe: Callable[[L], str]
) -> str:
    """Return a text that shows, for each test case, how the engine starts Kubernetes or why it refuses.

    `launch_of` is called with the arguments of each case.
    """
    parts = []
    for name, given in cases.items():
        try:
            text = describe(launch_of(*given))
        except EngineError as error:
            text = f"    refused: {error}"
        parts.append(f"{name}\n{text}\n")
    return "\n".join(parts)


def check_hidden(launch: Launch, secrets: Iterable[str]) -> None:
    """Check that no secret is in a `Launch`'s repr or in its command-line arguments, which all users can read."""
    for shown in (" ".join(launch.arguments), repr(launch)):
        assert not [secret for secret in secrets if secret in shown], "arguments and a repr must show no secret"
