"""The interface of engines: the plugins that run Kubernetes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_core.errors import EngineError
from kairos_core.interfaces.add_ons import AddOns
from kairos_core.interfaces.datastore import Datastore
from kairos_core.interfaces.upgrade import Upgrader
from kairos_core.model import Address, EngineStatus, Finding, Inbound, NodePlan, Preview

if TYPE_CHECKING:
    from kairos_core.interfaces.backup_test import BackupTest
    from kairos_core.interfaces.certificates import Certificates
    from kairos_core.interfaces.changes import SettingChange
    from kairos_core.interfaces.cluster_settings import ClusterSettings
    from kairos_core.interfaces.drainer import Drainer
    from kairos_core.interfaces.running_pods import RunningPods
    from kairos_core.interfaces.secrets_encryption import SecretsEncryption
    from kairos_core.settings import SecretStr


@dataclass(frozen=True, slots=True)
class Exits:
    """How often a service has exited unasked, and was started again. A deliberate restart may set `count` back to 0.

    `status` is that of the last exit, as in `subprocess`: the exit code, or minus the signal. None means unknown.
    """

    count: int = 0
    status: int | None = None


class EngineService(ABC):
    """Controls the Kubernetes service on this machine, with or without a running agent.

    A stopped service stays stopped until `start` is called or the agent applies a plan, for example when it starts.
    """

    name: str

    @abstractmethod
    async def is_running(self) -> bool:
        """Return True if the service's process is running. Raises EngineError."""

    @abstractmethod
    async def start(self) -> None:
        """Start the service unless it is running, and enable it at boot. Raises EngineError."""

    @abstractmethod
    async def stop(self) -> None:
        """Stop the service and disable its automatic start. Containers may keep running. Raises EngineError."""

    @abstractmethod
    def log(self, lines: int, *, follow: bool = False) -> AsyncIterator[str]:
        """Yield the last log lines, with secrets removed. With `follow`, also yield new lines until closed.

        Raises EngineError.
        """

    async def exits(self) -> Exits:
        """Return the service's unplanned exits. Must be cheap. Raises EngineError."""
        return Exits()

    def secrets(self) -> Sequence[str]:
        """Return the values that logs and support bundles must hide, such as join tokens. Blocks; reads the disk."""
        return ()

    def set_aside_data(self) -> Sequence[str]:
        """Return the paths of earlier control plane data, which `Engine.remove` deletes too. Blocks; reads the disk."""
        return ()


class Engine(ABC):
    """Runs Kubernetes on this node."""

    needs_storage_class: bool = False
    """True if the distribution brings no StorageClass. The plugin `volumes` then provides one."""

    joins_through_vpn: bool = False
    """True if a worker needs no elastic IP, because it uses `Join.vpn_server` or the addresses of `use_servers`."""

    coredns_config_map: str = "coredns"
    """The ConfigMap in kube-system that has CoreDNS' Corefile. The plugin `names` adds the .kairos names to it."""

    @abstractmethod
    async def installed(self) -> str | None:
        """Return the version of the installed binary, or None if it is not installed."""

    @abstractmethod
    async def apply(self, plan: NodePlan) -> None:
        """Apply this Kubernetes configuration: install, configure, start or restart as needed. Idempotent.

        Returns when Kubernetes is starting, without waiting until it is ready. Raises EngineError.
        """

    async def prepare(self, plan: NodePlan) -> None:  # noqa: B027 - optional
        """Do the slow parts of `apply`, such as a download, but start nothing. Raises EngineError.

        A new machine calls this at most once, while it waits for the first master. So `plan.join` is a placeholder.
        """

    async def provide_programs(self, plan: NodePlan) -> None:  # noqa: B027 - optional
        """Install the programs that this Kubernetes brings, but start nothing. Raises EngineError.

        On a machine without `nft`, the firewall calls this before the first `apply`, to get the engine's copy.
        """

    @abstractmethod
    async def status(self) -> EngineStatus:
        """Return the state of Kubernetes. Must be cheap enough to call every second. Report failure as a state; never
        raise.

        Also called while `apply` runs: during a download, for example, report `starting` and update the message a few
        times.

        If the engine has a `service` and this process has applied no plan, report the state of the existing
        installation; the join token may be omitted. `kairos doctor` uses this when no agent is running.
        """

    @abstractmethod
    async def remove(self) -> None:
        """Remove everything that `apply` created. Raises EngineError."""

    def use_servers(self, servers: Sequence[Address]) -> None:  # noqa: B027 - k3s finds the other masters by itself
        """Tell the engine the API servers of the live masters, the preferred one first. The list is never empty.

        `NodePlan.join` names only one, and does not change when that master is lost. This is called on every node
        whenever the list changes, possibly before `apply`. It must not block, and must not restart Kubernetes.
        """

    async def expel(self, node_name: str) -> None:
        """Drain a node and remove it from the cluster permanently. Called on a ready master; returns when done.

        Evicts its pods without a time limit, then deletes the Node and its datastore member, if any. Does nothing if
        the node does not exist. Raises EngineError.
        """
        raise EngineError(
            f"{type(self).__name__} cannot remove a node from the cluster. Drain and delete {node_name} with kubectl, "
            "then run on that machine: kairos leave --force"
        )

    async def drainer(self) -> Drainer:
        """On a ready master, return the object that drains nodes, such as a `Kubectl`. Raises EngineError."""
        raise EngineError(f"{type(self).__name__} cannot drain a node for maintenance")

    def examine(self, plans: Sequence[NodePlan] = ()) -> Sequence[Finding]:
        """Check that this machine meets the engine's requirements, without changing anything. Kubernetes may be
        stopped.

        `plans` are the plans that this machine may receive, with placeholders in brackets for unknown values. The
        engine derives the required ports from them.
        """
        return ()

    async def foreign_kubernetes(self, plans: Sequence[NodePlan] = ()) -> Finding | None:
        """Return a finding if this machine has a Kubernetes that Kairos did not set up, and that must stay as it is.

        The node then neither prepares nor applies a plan, and asks again later. `plans` are as for `examine`. Changes
        nothing, and must be cheap once the engine has its own Kubernetes.
        """
        return None

    async def missing_disk(self, plan: NodePlan) -> Finding | None:
        """Return a finding if a file system for the data of Kubernetes is not mounted. May try to mount it.

        The node then neither prepares nor applies the plan, and asks again later. Raises EngineError.
        """
        return None

    def preview(self, plan: NodePlan) -> Preview:
        """Return what `apply` would run and why, changing nothing. Raises EngineError for an invalid configuration."""
        raise EngineError(
            f"{type(self).__name__} cannot preview its configuration. See the engine's log for the commands that it "
            "runs."
        )

    def inbound(self, plan: NodePlan) -> Inbound:
        """Return the traffic that Kubernetes must receive, by default from `preview`. Raises EngineError.

        The firewall depends on it. Override it so that a mistake in an explanation cannot leave ports open.
        """
        return self.preview(plan).inbound

    async def service(self) -> EngineService | None:
        """Return the Kubernetes service that `apply` created, even in an earlier run, or None. Raises EngineError.

        An engine without a service has no logs, and cannot be stopped or started manually.
        """
        return None

    def arguments(self) -> SecretStr | None:
        """Return the settings that decide how Kubernetes starts, as text for `use_arguments`. See `encode_arguments`.

        The node saves them once Kubernetes is ready, and returns to them if new ones fail. None turns that off.
        """
        return None

    def use_arguments(self, arguments: SecretStr) -> None:  # noqa: B027 - optional
        """Make the next `apply` use the given Kubernetes arguments, which the method `arguments` returned earlier.

        They may have been saved before the agent restarted.
        """

    async def pending_changes(self, plan: NodePlan) -> Sequence[SettingChange]:
        """Return what the user's settings would change in the installed Kubernetes. Raises EngineError.

        The node keeps its previous `arguments` if a change is refused, and takes a backup first if one needs that.
        """
        return ()

    def secrets_encryption(self) -> SecretsEncryption | None:
        """Return the object that encrypts the Secrets of an existing cluster, or None if the engine cannot."""
        return None

    def certificates(self) -> Certificates | None:
        """Return the object that reads and renews this machine's certificates, or None if the engine cannot."""
        return None

    def cluster_settings(self) -> ClusterSettings | None:
        """Return the object that names the settings that all masters share, or None if the engine has none."""
        return None

    def datastore(self) -> Datastore | None:
        """Return the object that takes and restores snapshots, or None if the engine cannot. Works on any node."""
        return None

    @property
    def has_external_datastore(self) -> bool:
        """True if the last `apply` has set up a master with an external database, however that was configured. No I/O.

        An engine whose only such setting is `NodePlan.datastore` need not implement this.
        """
        return False

    def running_pods(self) -> RunningPods | None:
        """Return the object that stops this machine's pods during a restore, or None if the engine cannot."""
        return None

    def backup_test(self) -> BackupTest | None:
        """Return the object that starts an API server on a backup, or None if the engine cannot."""
        return None

    def etcd_credentials(self) -> Sequence[Path] | None:
        """Return the files of the CA, a client certificate and its key for the etcd on loopback port 2379, if any.

        Raises EngineError.
        """
        return None

    def kubelet_settings(self) -> tuple[Mapping[str, Any], Sequence[str]] | None:
        """Return the engine's own values of the KubeletConfiguration, and the kubelet's flags as `--name=value`.

        They tell at which free disk space the kubelet evicts pods. `--config` and `--config-dir` may name missing
        files. None means that no kubelet runs here. Raises EngineError.
        """
        return None

    def data_directories(self) -> Sequence[Path]:
        """Return the directories that Kubernetes fills on this machine. The node warns if their disks are nearly full.

        They need not exist. Must be cheap.
        """
        return ()

    def datastore_directory(self, plan: NodePlan) -> Path | None:
        """Return where a master with this plan would keep the cluster's data, or None if unknown. Raises EngineError.

        The election prefers a machine whose disk is fast there. The directory need not exist.
        """
        return None

    def image_cleanup(self) -> str:
        """Return the shell command with which a user deletes this machine's unused container images, or ""."""
        return ""

    async def add_ons(self) -> AddOns:
        """On a master, return the add-ons that do not count as use of the cluster. Raises EngineError if unknown."""
        return AddOns()

    async def describe_node(self) -> Mapping[str, Any]:
        """Return this Node's `conditions` and its number of `pods`; see `OwnNode.describe`. Raises EngineError."""
        return {}

    def upgrader(self) -> Upgrader | None:
        """Return the object that changes the engine's version, or None if the engine cannot."""
        return None
