"""The engine `kubeadm`: upstream Kubernetes, with the kubelet as its service."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from secrets import token_hex

from kairos_core import (
    Address,
    Certificates,
    Datastore,
    Engine,
    EngineError,
    EngineState,
    EngineStatus,
    Finding,
    Inbound,
    NodePlan,
    PodNetworks,
    Preview,
    Role,
    SecretStr,
)
from kairos_core.interfaces.backup_test import BackupTest
from kairos_core.interfaces.cluster_settings import ClusterSettings
from kairos_core.system.files import is_present
from kairos_engine_kubeadm import etcd, preview
from kairos_engine_kubeadm.addons import forget_addons
from kairos_engine_kubeadm.bootstrap import Bootstrap, kubeadm_version
from kairos_engine_kubeadm.certificates import KubeadmCertificates
from kairos_engine_kubeadm.cluster_settings import KubeadmClusterSettings
from kairos_engine_kubeadm.endpoint import ApiEndpoint
from kairos_engine_kubeadm.health import Health
from kairos_engine_kubeadm.kubelet import JOURNAL, SERVICE, data_mounts, wanted_service
from kairos_engine_kubeadm.kubelet_config import KubeletConfig
from kairos_engine_kubeadm.membership import Action
from kairos_engine_kubeadm.paths import ETCD_CLIENT, HOME, KUBELET_CONFIG, KUBELET_DROP_INS, KUBELET_KUBECONFIG, PKI
from kairos_engine_kubeadm.pod_network import PodNetwork
from kairos_engine_kubeadm.ports import inbound
from kairos_engine_kubeadm.preflight import examine
from kairos_engine_kubeadm.programs import PROGRAMS, find, kubectl_command, require
from kairos_engine_kubeadm.reconciler import Reconciler
from kairos_engine_kubeadm.reserve import examine_reserve, reserve_arguments
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_engine_kubeadm.tokens import JoinSecrets
from kairos_engine_kubeadm.upgrade import KubeadmUpgrader
from kairos_sdk.engine.data_mounts import require_unmoved
from kairos_sdk.engine.drain import Kubectl
from kairos_sdk.engine.foreign import Intent, examine_foreign, refuse_foreign, refuse_running_neighbor
from kairos_sdk.engine.memory_reserve import MemoryReserve, ReserveSettings
from kairos_sdk.engine.new_cluster import NewCluster
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.trees import remove_if_empty
from kairos_sdk.service.arguments import encode_arguments, with_arguments
from kairos_sdk.service.detection import detect_supervisor
from kairos_sdk.service.engine_service import SupervisedService
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor, run_program

_DELETE_KUBE_PROXY = "; ".join(f"{verb} table {ip} kube-proxy" for ip in ("ip", "ip6") for verb in ("add", "delete"))


class KubeadmEngine(Engine):
    """Runs upstream Kubernetes on this machine. The administrator installs its binaries and a container runtime.

    `root` is put before the paths that the engine reads and writes; kubeadm itself always works on the real root.
    """

    needs_storage_class = True
    joins_through_vpn = True

    def __init__(
        self,
        settings: KubeadmSettings | None = None,
        reserve: ReserveSettings | None = None,
        *,
        root: Path = Path("/"),
        supervisor: Supervisor | None = None,
    ) -> None:
        self._own = settings or KubeadmSettings()
        self._disk = Disk(HOME, root)
        self._reserve = MemoryReserve(self._disk, HOME, reserve)
        self._settings = self._own  # on a master, `apply` adds the inherited ones
        self._cluster = KubeadmClusterSettings(lambda: self._own)
        self._supervisor = supervisor or detect_supervisor(HOME, root)
        self._health = Health(self._disk, self._supervisor)
        self._servers: Sequence[Address] = ()
        self._work: Reconciler | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def _bootstrap(self) -> Bootstrap:
        return Bootstrap(self._disk, self._settings)

    async def installed(self) -> str | None:
        program = find("kubeadm", self._disk.root)
        return await kubeadm_version(program) if program else None

    async def apply(self, plan: NodePlan) -> None:
        secrets = self._secrets(plan)
        await asyncio.to_thread(refuse_foreign, self._disk.root, Intent("kubeadm"))
        for name in PROGRAMS:
            require(name, self._disk.root)
        self._settings = self._settings_for(plan)
        await asyncio.to_thread(data_mounts(self._disk, self._settings).require)
        if plan.role.is_master:
            await asyncio.to_thread(require_unmoved, self._disk, self._settings.etcd_directory, "member")
        await self._retire_outdated_master(plan, secrets)
        work = self._work
        if work is None or _identity(work.plan, work.secrets, work.settings) != _identity(
            plan, secrets, self._settings
        ):
            await self._stop_work()
            work = Reconciler(plan, secrets, self._settings, self._disk, self._supervisor, reserve=self._reserve)
        work.plan = plan
        work.secrets = secrets
        work.servers = self._servers
        work.settings = self._settings
        if not work.activity:  # else kubeadm is running, and manages the kubelet
            self._bootstrap.next_action(plan, secrets)  # a refused plan changes nothing
            await work.converge_kubelet()
        if work is not self._work:
            self._work = work
            self._task = asyncio.create_task(work.run())
        work.wake()

    async def _retire_outdated_master(self, plan: NodePlan, secrets: JoinSecrets) -> None:
        """Set the data from before a restore aside. Its keys are the cluster's, so nothing else shows its age."""
        cluster = NewCluster(self._disk, HOME)
        if plan.join is None or not await asyncio.to_thread(cluster.has_former_data, plan):
            return
        if self._bootstrap.record() is not None:
            await self._stop_work()
            await self._supervisor.stop(SERVICE)
            await self._bootstrap.prepare(plan, secrets)
        await finish_in_thread(cluster.begin, plan)

    async def missing_disk(self, plan: NodePlan) -> Finding | None:
        return await data_mounts(self._disk, self._settings_for(plan)).obstacle(self._supervisor)

    def use_servers(self, servers: Sequence[Address]) -> None:
        self._servers = servers
        if self._work is not None:
            self._work.servers = servers
            self._work.wake()

    async def status(self) -> EngineStatus:
        try:
            if not self._disk.state().service:
                return EngineStatus(EngineState.ABSENT)
            work = self._work
            is_joining = work is not None and (
                bool(work.activity) or self._bootstrap.next_action(work.plan, work.secrets) is not Action.NOTHING
            )
            status = await self._health.status(None if is_joining else self._bootstrap.record(), work)
            lacks_reserve = self._reserve.is_lacking(KUBELET_KUBECONFIG)
            return replace(status, pods=self._pods(), lacks_reserve=lacks_reserve)
        except EngineError as error:
            return EngineStatus(EngineState.FAILED, str(error))

    async def remove(self) -> None:
        await self._stop_work()
        state = self._disk.state()
        if not state.service:
            return
        await asyncio.to_thread(refuse_running_neighbor, self._disk.root, "kubeadm")
        await self._supervisor.stop(SERVICE)
        await asyncio.to_thread(data_mounts(self._disk, self._settings).warn_of_kept_data)
        await self._bootstrap.erase(state.data_directory)
        await ApiEndpoint(self._disk).remove()
        if self._settings.pod_network == "bridge":
            await PodNetwork(self._disk, self._settings.pod_range).remove()
        await run_program(require("nft"), _DELETE_KUBE_PROXY)
        forget_addons(self._disk)
        await finish_in_thread(self._disk.remove_installed)
        remove_if_empty(self._disk.path(KUBELET_DROP_INS))
        self.upgrader().remove()
        self._disk.forget()

    async def foreign_kubernetes(self, plans: Sequence[NodePlan] = ()) -> Finding | None:
        return await asyncio.to_thread(examine_foreign, self._disk.root, "kubeadm")

    async def drainer(self) -> Kubectl:
        await asyncio.to_thread(refuse_foreign, self._disk.root, Intent("kubeadm"))
        return Kubectl(kubectl_command(self._disk))

    async def expel(self, node_name: str) -> None:
        """Drain the node, remove its etcd member if it has one, and delete it."""
        record = self._bootstrap.record()
        if record is None or not record.is_master:
            raise EngineError("only a master can remove a node from the cluster, and this machine is not one.")
        kubectl = Kubectl(kubectl_command(self._disk))
        node = await kubectl.node(node_name)
        if node is not None:
            await kubectl.drain(node)
        # Even without a Node object, which may have been deleted by hand.
        await etcd.remove_member(self._disk, ["127.0.0.1"], node_name)
        if node is not None:
            await kubectl.delete(node.name)

    def examine(self, plans: Sequence[NodePlan] = ()) -> Sequence[Finding]:
        memory = examine_reserve(self._disk, self._settings, self._reserve)
        mounts = data_mounts(self._disk, self._settings).examine()
        return *examine(self._disk.root, self._settings, plans), *memory, *mounts

    def preview(self, plan: NodePlan) -> Preview:
        _check(plan)
        kubelet = find("kubelet", self._disk.root) or "kubelet"
        settings = self._settings_for(plan)
        drop_in = KubeletConfig(self._disk, settings).drop_in()
        service = wanted_service(plan, settings, self._supervisor, kubelet, drop_in)
        reserve = reserve_arguments(self._disk, settings, self._reserve.for_plan(plan))
        steps = preview.steps(plan, settings, service, drop_in, reserve=reserve)
        return Preview(SERVICE, kubelet, tuple(steps), inbound(plan, settings))

    def inbound(self, plan: NodePlan) -> Inbound:
        _check(plan)
        return inbound(plan, self._settings_for(plan))

    async def service(self) -> SupervisedService | None:
        service = SupervisedService(self._supervisor, self._disk, JOURNAL.blotted, keys=PKI)
        return service if service.name else None

    def arguments(self) -> SecretStr:
        return encode_arguments(self._own, also=("kubelet_args", "kubelet"))

    def use_arguments(self, arguments: SecretStr) -> None:
        self._own = with_arguments(self._own, arguments)

    async def describe_node(self) -> dict[str, object]:
        return await self._health.node.describe()

    def certificates(self) -> Certificates:
        return KubeadmCertificates(self._disk, self._supervisor)

    def etcd_credentials(self) -> Sequence[Path] | None:
        files = [self._disk.path(name) for name in ETCD_CLIENT]
        return files if is_present(files[1]) and self._disk.installed_service() else None

    def kubelet_settings(self) -> tuple[dict[str, object], Sequence[str]]:
        ours = (f"--config={self._disk.path(KUBELET_CONFIG)}", f"--config-dir={self._disk.path(KUBELET_DROP_INS)}")
        return {}, (*ours, *self._settings.kubelet_args)

    def data_directories(self) -> Sequence[Path]:
        names = ("/var/lib/kubelet", "/var/lib/containerd", "/var/lib/containers", self._settings.etcd_directory)
        return [self._disk.path(name) for name in names]

    def datastore_directory(self, plan: NodePlan) -> Path:
        return self._disk.path(self._settings.etcd_directory)

    def cluster_settings(self) -> ClusterSettings:
        return self._cluster

    def datastore(self) -> Datastore:
        from kairos_engine_kubeadm.datastore import KubeadmDatastore  # noqa: PLC0415 - keeps the agent's start fast

        return KubeadmDatastore(
            self._disk, self._cluster.of_master(), self._supervisor, self._stop_work, reserve=self._reserve
        )

    def backup_test(self) -> BackupTest:
        from kairos_engine_kubeadm.backup_test import KubeadmBackupTest  # noqa: PLC0415 - keeps the agent's start fast

        return KubeadmBackupTest(self._disk)

    def upgrader(self) -> KubeadmUpgrader:
        return KubeadmUpgrader(
            self._disk,
            self._settings,
            lambda: self._work.plan.node_name if self._work else "",
            expecting_restart=self._health.expecting_restart,
        )

    def _settings_for(self, plan: NodePlan) -> KubeadmSettings:
        return self._cluster.of_master() if plan.role.is_master else self._own

    def _secrets(self, plan: NodePlan) -> JoinSecrets:
        """Return the secrets to create or join the cluster. Raises EngineError for an invalid configuration."""
        _check(plan)
        if plan.attachment.node_ip is None or ":" in plan.attachment.node_ip:
            raise EngineError("this machine has no IPv4 address, which the kubeadm engine needs. Turn on the VPN.")
        if plan.join is None and plan.cluster_token is None:  # without automatic roles
            record = self._bootstrap.record()
            return JoinSecrets.of_master(record.secret if record and record.secret else token_hex(32))
        secrets = JoinSecrets.of_plan(plan)
        if plan.role.is_master and not secrets.secret:
            raise EngineError(
                "this new master cannot join yet: it has only the workers' join token. Wait until a running master "
                "shares the masters' token."
            )
        return secrets

    def _pods(self) -> PodNetworks | None:
        if self._settings.pod_network != "bridge":
            return PodNetworks()
        return self._work.pod_network.report(self._work.plan) if self._work else None

    async def _stop_work(self) -> None:
        task = self._task
        self._work = None
        self._task = None
        if task is not None:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)


def _check(plan: NodePlan) -> None:
    plan.check()
    if plan.datastore is not None:
        raise EngineError("the kubeadm engine does not support an external database. Remove p2p.auto.ha.external_db.")
    if plan.join is None and plan.role in (Role.WORKER, Role.HA):
        raise EngineError(
            f"a node with the role {plan.role} needs a master to join, but none is known. The kubeadm engine can find "
            "a master only with automatic roles."
        )


def _identity(plan: NodePlan, secrets: JoinSecrets, settings: KubeadmSettings) -> tuple[object, ...]:
    """Return the node settings whose change cancels a running kubeadm command, such as the name and the address."""
    node = plan.role.is_master, plan.node_name, plan.attachment.node_ip
    return *node, secrets.secret or secrets.ca_hash, settings.pod_network, settings.pod_range
