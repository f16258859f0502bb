"""The engine's background work: runs kubeadm when it is needed, then keeps this node connected to the cluster."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Address
from urllib.parse import urlsplit

from kairos_core import API_PORT, Address, EngineError, NodePlan, Role
from kairos_core.system.files import is_present
from kairos_engine_kubeadm import etcd, paths
from kairos_engine_kubeadm.addons import apply_addons, forget_addons, reset_kubelet_keys
from kairos_engine_kubeadm.bootstrap import Bootstrap
from kairos_engine_kubeadm.certificates import KubeletCredentials
from kairos_engine_kubeadm.endpoint import ApiEndpoint
from kairos_engine_kubeadm.kubelet import SERVICE, data_mounts, wanted_service
from kairos_engine_kubeadm.kubelet_config import KubeletConfig
from kairos_engine_kubeadm.membership import Action
from kairos_engine_kubeadm.pod_network import NodeWatch, PodNetwork
from kairos_engine_kubeadm.programs import require
from kairos_engine_kubeadm.reserve import reserve_arguments
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_engine_kubeadm.tokens import JoinSecrets
from kairos_sdk.engine.health import server_health
from kairos_sdk.engine.memory_reserve import MemoryReserve
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState
from kairos_sdk.service.apply import converge_service
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor, run_program

INTERVAL = 10.0
"""Seconds between reconciliations while nothing changes."""

RETRY_DELAYS = (2.0, 30.0)
"""The first and the longest pause after a failure, in seconds."""

ADDONS_INTERVAL = 1800.0
"""Seconds between two uploads of the certificates for masters that join. Kubernetes deletes them after two hours."""

NODE_GRACE = 120.0
"""Seconds in which a Node without a kubelet stops being Ready: 50, and more if the controllers have just started."""

_JOINING = "kubeadm is joining the cluster"
_NAME_IN_USE = 'status "Ready" already exists'
_SYSCTLS = ("net/ipv4/ip_forward", "net/bridge/bridge-nf-call-iptables")
_log = logging.getLogger(__name__)


class Reconciler:
    """Keeps this machine in its desired Kubernetes configuration, using three independent loops.

    `activity` says what kubeadm is doing, and `errors` has the last failure of each loop.
    """

    def __init__(  # noqa: PLR0913 - the keyword argument is optional
        self,
        plan: NodePlan,
        secrets: JoinSecrets,
        settings: KubeadmSettings,
        disk: Disk,
        supervisor: Supervisor,
        *,
        reserve: MemoryReserve | None = None,
    ) -> None:
        self.plan = plan
        self.secrets = secrets
        self.servers: Sequence[Address] = ()
        self.settings = settings
        """May be replaced by settings that differ only for the kubelet."""
        self.activity = ""
        self.errors: dict[str, str] = {}
        self._kernel = KernelReconciler(is_paused=self._is_paused)
        self.pod_network = PodNetwork(disk, settings.pod_range, self._kernel)
        self._disk = disk
        self._supervisor = supervisor
        self._reserve = reserve or MemoryReserve(disk, paths.HOME)
        self._endpoint = ApiEndpoint(disk, self._kernel)
        self._credentials = KubeletCredentials(disk, supervisor)
        self._nodes = NodeWatch(disk, self.wake)
        self._is_member = asyncio.Event()
        self._wakers: list[asyncio.Event] = []
        self._attempts = 0
        self._addons: tuple[object, float] = (None, 0.0)  # the applied plan and settings, and when they are due again

    @property
    def _bootstrap(self) -> Bootstrap:
        return Bootstrap(self._disk, self.settings)

    def wake(self) -> None:
        """Trigger a reconciliation now."""
        for waker in self._wakers:
            waker.set()

    async def run(self) -> None:
        """Run until cancelled."""
        async with self._kernel.running(), asyncio.TaskGroup() as tasks:
            tasks.create_task(self._repeat("kubeadm", self._keep_membership))
            await self._is_member.wait()
            tasks.create_task(self._repeat("addons", self._keep_addons))
            if self.settings.pod_network == "bridge":
                tasks.create_task(self._nodes.run())
                tasks.create_task(self._repeat("pods", self._keep_pod_network))

    async def converge_kubelet(self) -> None:
        """Write the kubelet's files, and start or restart it if needed. Raises EngineError."""
        kubelet = require("kubelet", self._disk.root)
        config = KubeletConfig(self._disk, self.settings)
        drop_in = config.drop_in()
        await finish_in_thread(config.converge)
        memory = self._reserve.for_plan(self.plan)
        reserve = reserve_arguments(self._disk, self.settings, memory)
        settings = replace(self.settings, kubelet_args=(*self.settings.kubelet_args, *reserve))
        mounts = await asyncio.to_thread(data_mounts(self._disk, settings).file)
        wanted = wanted_service(self.plan, settings, self._supervisor, kubelet, drop_in, mounts=mounts.path)
        later = (*wanted.read_later, *memory.files(paths.KUBELET_KUBECONFIG), mounts)
        await converge_service(self._supervisor, self._disk, replace(wanted, read_later=later))
        # kubeadm creates this directory only on masters. Without it, the kubelet logs an error every second.
        with suppress(OSError):
            self._disk.path(paths.STATIC_PODS).mkdir(mode=0o700, parents=True, exist_ok=True)

    async def reset_for_restore(self) -> None:
        """Leave the current cluster, so that a backup can be restored here. A master's old data is moved aside."""
        await self._enable_forwarding()
        await self._reset()
        await self._endpoint.point_at(None)

    async def _repeat(self, name: str, step: Callable[[], Awaitable[None]]) -> None:
        waker = asyncio.Event()
        delay = RETRY_DELAYS[0]
        self._wakers.append(waker)
        while True:
            waker.clear()
            try:
                if not await self._is_paused():
                    await step()
            except Exception as error:
                is_expected = isinstance(error, EngineError | OSError)
                reason = str(error) if is_expected else f"the engine failed with {error!r}; see the agent's log"
                if self.errors.get(name) != reason:
                    _log.error("%s", reason, exc_info=not is_expected)
                self.errors[name] = reason
                await asyncio.sleep(delay)
                delay = min(2 * delay, RETRY_DELAYS[1])
                continue
            self.errors.pop(name, None)
            delay = RETRY_DELAYS[0]
            with suppress(TimeoutError):
                async with asyncio.timeout(INTERVAL):
                    await waker.wait()

    async def _is_paused(self) -> bool:
        """Return True if another process has removed Kubernetes, or has stopped Kubernetes for maintenance."""
        if not self._disk.state().service:
            return True
        record = self._bootstrap.record()
        return record is not None and record.is_complete and await self._supervisor.is_stopped(SERVICE)

    async def _keep_membership(self) -> None:
        await self._enable_forwarding()
        action = self._bootstrap.next_action(self.plan, self.secrets)
        if action is not Action.NOTHING:
            self._is_member.clear()
            self._disk.remove(paths.JOINED_SERVER)
            try:
                await self._run_kubeadm_patiently(action)
            finally:
                self.activity = ""
        await self._follow_moved_master()
        await self._endpoint.point_at(
            None if self.plan.role.is_master else await self._endpoint.choose(self._masters())
        )
        await self._credentials.converge(self.secrets.bootstrap_token)
        if not self._is_member.is_set():
            self._is_member.set()
            self.wake()

    async def _follow_moved_master(self) -> None:
        """Switch to the newly configured master, as after a restore, even if the previous master still answers.

        The kubelet is restarted, and then registers its node again if the backup lacks it. Pods keep running.
        """
        before = self._disk.read(paths.JOINED_SERVER)
        if self.plan.role.is_master or self.plan.join is None or before == self.plan.join.server:
            return
        server = self.plan.join.server
        if before is not None:
            host = urlsplit(server).hostname
            masters = sorted(self._masters(), key=lambda each: each.host != host)
            await self._endpoint.point_at(next(iter(masters), self._endpoint.current))
            await self._supervisor.restart(SERVICE)
        await finish_in_thread(self._disk.write, File(paths.JOINED_SERVER, server))

    async def _reset(self) -> None:
        if self._bootstrap.record() is not None:
            await self._supervisor.stop(SERVICE)
            await self.pod_network.remove()
            forget_addons(self._disk)
        try:
            await self._bootstrap.prepare(self.plan, self.secrets)
        finally:
            await self.converge_kubelet()

    async def _run_kubeadm_patiently(self, action: Action) -> None:
        """Run kubeadm, and repeat it while this machine's Node still has the Ready condition of its last kubelet."""
        deadline = time.monotonic() + NODE_GRACE
        while True:
            try:
                return await self._run_kubeadm(action)
            except EngineError as error:
                if _NAME_IN_USE not in str(error) or time.monotonic() > deadline:
                    raise
            self.activity = "waiting until Kubernetes notices that this node's previous kubelet has stopped"
            await asyncio.sleep(INTERVAL / 2)

    async def _run_kubeadm(self, action: Action) -> None:
        is_init = action is Action.INIT
        self.activity = "kubeadm is creating the cluster" if is_init else _JOINING
        if not is_init:
            await self._bootstrap.leave_etcd_after_failed_join(self.plan, self.secrets, self._master_hosts())
        await self._reset()
        self._addons = (None, 0.0)
        self._nodes.subnets = None
        masters = [] if is_init else self._masters()
        if not is_init and not masters:
            raise EngineError("no master has an IPv4 address, which the kubeadm engine needs. Turn on the VPN.")
        await self._endpoint.point_at(masters[self._attempts % len(masters)] if masters else None)
        self._attempts += 1
        await (self._bootstrap.init(self.plan, self.secrets) if is_init else self._join())
        await self.converge_kubelet()  # the configuration from the cluster may have its own memory reserve

    async def _join(self) -> None:
        await self._bootstrap.prepare_join(self.plan, self.secrets)
        if self.plan.role.is_master:
            self.activity = "waiting until no other master is joining or leaving etcd"
            await etcd.wait_until_settled(self._disk, self._master_hosts)
            self.activity = _JOINING
        await self._bootstrap.join()

    def _master_hosts(self) -> list[str]:
        return [each.host for each in self._masters()]

    def _masters(self) -> list[Address]:
        """Return the API server addresses of the other live masters. Invalid addresses are skipped.

        If no live master is known, use the server that this node was configured to join.
        """
        named = urlsplit(self.plan.join.server if self.plan.join else self.plan.rejoin or "")
        masters = []
        for server in self.servers or [Address(named.hostname or "", named.port or API_PORT)]:
            with suppress(ValueError):
                if str(IPv4Address(server.host)) != self.plan.attachment.node_ip:
                    masters.append(server)
        return masters

    async def _enable_forwarding(self) -> None:
        files = [self._disk.path(f"/proc/sys/{name}") for name in _SYSCTLS]
        if not all(is_present(file) for file in files):
            await run_program("modprobe", "br_netfilter")
        for file in files:
            if file.read_text().strip() != "1":
                file.write_text("1")
        self._kernel.want("forwarding", DesiredState(sysctls=dict.fromkeys(_SYSCTLS, "1")))

    async def _keep_pod_network(self) -> None:
        if self._is_member.is_set():
            await self.pod_network.converge(self.plan, self._nodes.subnets)

    async def _keep_addons(self) -> None:
        try:
            await self._apply_addons()
        except EngineError as error:
            server = await server_health(self._disk.read(paths.ADMIN_KUBECONFIG) or "")
            if not server.trouble:
                raise
            # The status reports the API server. Each failure of kubectl has another text, and would be logged again.
            _log.debug("the manifests wait for the API server: %s", error)

    async def _apply_addons(self) -> None:
        plan = replace(self.plan, rejoin=None)
        settings = self.settings
        record = self._bootstrap.record()
        is_current = self._addons[0] == (plan, settings) and time.monotonic() < self._addons[1]
        if is_current or not self._is_member.is_set() or record is None or not record.is_master:
            return
        # A master that has just started may not know of every revocation yet.
        revocations = max(plan.revocations, record.revocations)
        await apply_addons(self._disk, plan, self.secrets, revocations)
        if revocations != record.revocations:
            await finish_in_thread(self._bootstrap.save, replace(record, revocations=revocations))
        if plan.role is not Role.MASTER:
            await self._bootstrap.upload_certificates(plan, self.secrets)
        await reset_kubelet_keys(self._disk, KubeletConfig(self._disk, settings))
        self._addons = (plan, settings), time.monotonic() + ADDONS_INTERVAL
