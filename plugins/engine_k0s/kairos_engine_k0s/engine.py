"""The engine `k0s`: runs k0s with the role and settings that Kairos chose for this node, and reports its status."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from kairos_core import (
    Certificates,
    Datastore,
    Engine,
    EngineError,
    EngineState,
    EngineStatus,
    Finding,
    Inbound,
    NodePlan,
    Preview,
    SecretStr,
    Severity,
    with_server,
)
from kairos_core.interfaces.cluster_settings import ClusterSettings
from kairos_core.system.files import is_present
from kairos_engine_k0s.balancer import lacks_balancer, would_start_balancer
from kairos_engine_k0s.binary import (
    MISSING,
    PLACES,
    admin_kubeconfig,
    find_program,
    install_program,
    program_version,
)
from kairos_engine_k0s.certificates import K0sCertificates, is_kubelet_locked_out
from kairos_engine_k0s.configuration import spec_of
from kairos_engine_k0s.continuity import controller_facts, has_new_worker_config, worker_config
from kairos_engine_k0s.dual_stack import check_node_addresses
from kairos_engine_k0s.following import RESTORED, moved_kubeconfig, restart_kube_proxy
from kairos_engine_k0s.former_cluster import OWN, former_subnet_advice, leave_former_cluster
from kairos_engine_k0s.health import HealthChecker
from kairos_engine_k0s.issuer import REVOCATIONS, TOKENS, Issuer, invalidate_tokens_of, saved_tokens
from kairos_engine_k0s.launch import (
    ADMIN,
    CONFIG,
    HOME,
    KUBELET_CONFIG,
    Launch,
    launch_on,
    parsed_yaml,
)
from kairos_engine_k0s.launch_builder import LaunchBuilder
from kairos_engine_k0s.log_patterns import JOURNAL
from kairos_engine_k0s.members import CONTROL_NODE, member_of, members, remove_member
from kairos_engine_k0s.membership import has_new_token, has_token_of_another_cluster, rejoin_advice
from kairos_engine_k0s.pods import pod_networks
from kairos_engine_k0s.ports import examine_launches, inbound_of
from kairos_engine_k0s.preview import preview_of, showable
from kairos_engine_k0s.reserve import cached_profile, examine_reserve, kubelet_kubeconfig, kubelet_options
from kairos_engine_k0s.role_labels import label_controller
from kairos_engine_k0s.settings import ControllerSettings, WorkerSettings
from kairos_engine_k0s.teardown import kubelet_directories, record_kubelet, tear_down
from kairos_engine_k0s.tokens import shared_tokens
from kairos_engine_k0s.upgrade import K0sUpgrader, mirror_scope
from kairos_engine_k0s.users import create_users, examine_users
from kairos_sdk.engine.data_mounts import DataMounts
from kairos_sdk.engine.drain import Kubectl
from kairos_sdk.engine.dual_stack import keep_ipv6_default_route
from kairos_sdk.engine.foreign import (
    Intent,
    examine_foreign,
    refuse_foreign,
    refuse_running_neighbor,
)
from kairos_sdk.engine.kernel_checks import check_kernel
from kairos_sdk.engine.memory_reserve import MemoryReserve, ReserveSettings
from kairos_sdk.engine.new_cluster import NewCluster
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.service.apply import WantedService, converge_service
from kairos_sdk.service.arguments import argument_value, encode_arguments, with_arguments
from kairos_sdk.service.definition import File
from kairos_sdk.service.detection import detect_supervisor
from kairos_sdk.service.engine_service import SupervisedService
from kairos_sdk.service.installed_files import Disk, DiskState
from kairos_sdk.service.supervisor import Supervisor

_log = logging.getLogger(__name__)


class K0sEngine(Engine):
    """Runs k0s on this machine.

    Every `apply` compares the desired files and arguments with those on disk and those of the running service, and
    changes only what differs; no sentinel file freezes the configuration. All paths are relative to `root`.
    """

    needs_storage_class = True

    def __init__(
        self,
        controller: ControllerSettings | None = None,
        worker: WorkerSettings | None = None,
        reserve: ReserveSettings | None = None,
        *,
        root: Path = Path("/"),
        supervisor: Supervisor | None = None,
    ) -> None:
        self._root = root
        self._disk = Disk(HOME, root)
        self._reserve = MemoryReserve(self._disk, HOME, reserve)
        self._builder = LaunchBuilder(
            self._disk, controller or ControllerSettings(), worker or WorkerSettings(), self._reserve
        )
        self._supervisor = supervisor or detect_supervisor(HOME, root)
        self._changing = asyncio.Lock()
        self._health = HealthChecker(self._supervisor, self._disk)
        self._issuer = Issuer(self._disk)
        self._applied: tuple[NodePlan, Launch] | None = None
        self._program = ""
        self._is_labeled = False  # this controller's Node, since the last `apply`
        self._profile = ""  # the worker profile from which the service was written
        self._tokens: dict[str, str] = {}  # those that this master had issued when the service was written
        self._kubeconfig: tuple[int, str] = (0, "")  # mtime of k0s' file, and the kubeconfig

    async def installed(self) -> str | None:
        program = await asyncio.to_thread(find_program, self._root)
        return await program_version(program) if program else None

    async def apply(self, plan: NodePlan) -> None:
        async with self._changing:
            await self._apply(plan)

    async def _apply(self, plan: NodePlan) -> None:
        plan = self._builder.with_database(plan)
        await self._retire_former_controller(plan)
        lasting, launch = await asyncio.to_thread(self._builder.checked_launches, plan)
        self._profile = await asyncio.to_thread(cached_profile, self._disk, launch)
        marker = await asyncio.to_thread(self._reserve.for_plan(plan).files, kubelet_kubeconfig(launch))
        self._health.failure.forget()  # k0s may restart
        self._program = await asyncio.to_thread(self._find_or_install)
        state = await asyncio.to_thread(self._disk.state)
        is_moving = await asyncio.to_thread(has_token_of_another_cluster, self._disk, lasting)
        if state.service and state.service != launch.service:
            await self._supervisor.stop(state.service)
            if plan.join and not launch.is_controller:
                await finish_in_thread(self._retire_controller, state.data_directory)
        if is_moving:
            await self._supervisor.stop(launch.service)
            await leave_former_cluster(self._disk, launch)
        await create_users(self._disk, launch)
        if await asyncio.to_thread(is_kubelet_locked_out, self._disk, launch):
            _log.warning("the kubelet's certificate has expired; k0s requests a new one")
            await self._supervisor.stop(launch.service)
            await asyncio.to_thread(self._disk.remove, f"{launch.data_directory}/{KUBELET_CONFIG}")
        if moved := await asyncio.to_thread(moved_kubeconfig, self._disk, launch, plan):
            await self._supervisor.stop(launch.service)  # pods keep running
            await finish_in_thread(self._disk.write, moved)
        facts = controller_facts(lasting, plan) if launch.is_controller else worker_config(self._builder.controller)
        sysctls = await asyncio.to_thread(keep_ipv6_default_route, self._disk, launch.spec.pod_ranges)
        mounts = await asyncio.to_thread(self._builder.mounts(launch).file)
        launch = replace(launch, mounts=mounts.path)
        later = (*launch.manifests, facts, *marker, *sysctls, mounts)
        has_news = await asyncio.to_thread(
            lambda: has_new_token(self._disk, launch) or has_new_worker_config(self._disk, facts)
        )
        await asyncio.to_thread(self.upgrader().provide_images, f"{launch.data_directory}/images")
        wanted = WantedService(
            name=launch.service,
            read_at_start=self._read_at_start(launch),
            read_later=(launch.token, *later) if launch.token else later,
            compared=self._read_at_start(lasting),
            has_news=has_news,
            data_directory=launch.data_directory,
            health_port=launch.health_port if launch.runs_pods else 0,
        )
        self._tokens = await asyncio.to_thread(saved_tokens, self._disk, launch)
        self._applied = (plan, launch)
        self._is_labeled = False
        await finish_in_thread(record_kubelet, self._disk, launch)
        await converge_service(self._supervisor, self._disk, wanted)
        await finish_in_thread(self._builder.note_hardware_flags, plan)

    async def missing_disk(self, plan: NodePlan) -> Finding | None:
        with suppress(EngineError, ValueError):  # `apply` reports an invalid plan
            launch = await asyncio.to_thread(self._builder.launch, showable(plan))
            return await self._builder.mounts(launch).obstacle(self._supervisor)
        return None

    async def status(self) -> EngineStatus:
        try:
            if self._applied is not None:
                return await self._status_for_agent(*self._applied)
            launch = await asyncio.to_thread(launch_on, self._disk)
            return (await self._health.health(launch)).status if launch else EngineStatus(EngineState.ABSENT)
        except EngineError as error:
            return EngineStatus(EngineState.FAILED, str(error))

    async def remove(self) -> None:
        if await self.foreign_kubernetes():
            return
        async with self._changing:
            state = await asyncio.to_thread(self._disk.state)
            if state.data_directory:
                await asyncio.to_thread(refuse_running_neighbor, self._root, "k0s")
            program = await asyncio.to_thread(find_program, self._root)
            if state.service:
                await self._supervisor.stop(state.service)
                directories = [state.data_directory, *await asyncio.to_thread(kubelet_directories, self._disk)]
                await asyncio.to_thread(DataMounts(self._disk, HOME, directories).warn_of_kept_data)
            try:
                if state.data_directory:
                    await tear_down(self._disk, program, state.data_directory)
            finally:  # these have the join tokens
                await finish_in_thread(self._disk.remove_installed)
                await asyncio.to_thread(self._disk.remove, TOKENS)
            await asyncio.to_thread(self._remove_files, state)
            self._applied = None
            self._kubeconfig = (0, "")

    async def drainer(self) -> Kubectl:
        state = await asyncio.to_thread(self._disk.state)
        program = await asyncio.to_thread(find_program, self._root)
        if program is None or state.service != "k0scontroller":
            raise EngineError("only a k0s controller can drain a node, and none runs on this machine.")
        return Kubectl((program, "kubectl", f"--kubeconfig={self._disk.path(state.data_directory) / ADMIN}"))

    async def expel(self, node_name: str) -> None:
        """Remove a node: drain it, remove its etcd member, delete it, and invalidate the join tokens it issued.

        The member is removed first, because the Node object provides its address. A controller without a kubelet has no
        Node, so its member is found by name. Source: docs.k0sproject.io, remove_controller.
        """
        state = await asyncio.to_thread(self._disk.state)
        program = await asyncio.to_thread(find_program, self._root)
        if program is None or state.service != "k0scontroller":
            raise EngineError(
                "only a k0s controller can remove a node from the cluster, and none runs on this machine."
            )
        data = self._disk.path(state.data_directory)
        kubectl = Kubectl((program, "kubectl", f"--kubeconfig={data / ADMIN}"))
        node = await kubectl.node(node_name)
        if node is not None:
            await kubectl.drain(node)
        member = member_of(await members(program, str(data)), node_name, node)
        if member is not None:
            await kubectl.delete(member.name, kind=CONTROL_NODE)
            await remove_member(program, str(data), member.address)
        if node is not None:
            await kubectl.delete(node.name)
        await invalidate_tokens_of(program, str(data), node_name)

    def examine(self, plans: Sequence[NodePlan] = ()) -> Sequence[Finding]:
        program = find_program(self._root)
        if program is None and self._builder.controller.install.source is None:
            found = Finding(
                "k0s",
                Severity.WRONG,
                "k0s is not installed",
                "put the k0s binary into /usr/local/bin",
                code="k0s-missing",
            )
        else:
            found = Finding("k0s", Severity.OK, program or "will be installed at the first start")
        launches = []
        users = []
        for plan in plans:
            with suppress(EngineError):  # an invalid plan has no requirements to check
                launches.append(self._builder.launch(showable(plan)))
        with suppress(EngineError):  # only root can read the saved state
            if self._disk.state().service == "k0scontroller":
                users = [examine_users(self._disk, launch) for launch in launches if launch.is_controller][:1]
        memory = self._examine_reserve(launches)
        mounts = self._builder.mounts(launches[0]).examine() if launches else ()
        return found, *users, *check_kernel(self._root, {}), *memory, *mounts, examine_launches(self._disk, launches)

    async def foreign_kubernetes(self, plans: Sequence[NodePlan] = ()) -> Finding | None:
        return await asyncio.to_thread(examine_foreign, self._root, "k0s", self._builder.intents(plans))

    def _examine_reserve(self, launches: Sequence[Launch]) -> Sequence[Finding]:
        installed = self._disk.installed_service()
        launch = next((each for each in launches if each.service == installed), None)
        if launch is None:
            return ()
        return examine_reserve(
            launch, self._reserve, kubelet_options(self._disk, launch, self._builder.controller.config)
        )

    def preview(self, plan: NodePlan) -> Preview:
        program = find_program(self._root) or PLACES[0]
        launch = self._builder.launch(showable(plan))
        files = self._supervisor.files(launch.definition, program)
        return preview_of(launch, (self._builder.controller, self._builder.worker), program, files)

    def inbound(self, plan: NodePlan) -> Inbound:
        return inbound_of(self._builder.launch(showable(plan)))

    async def service(self) -> SupervisedService | None:
        service = await asyncio.to_thread(
            SupervisedService, self._supervisor, self._disk, JOURNAL.blotted, more_secrets=self._configured_secrets
        )
        return service if service.name else None

    def _configured_secrets(self) -> Sequence[str]:
        with suppress(EngineError):  # k0s cannot have used a file that is invalid
            if source := spec_of(parsed_yaml(self._disk.read(CONFIG) or ""), ()).data_source:
                return (source,)
        return ()

    def arguments(self) -> SecretStr:
        return encode_arguments(self._builder.controller, self._builder.worker, also=("config",))

    def use_arguments(self, arguments: SecretStr) -> None:
        self._builder.controller = with_arguments(self._builder.controller, arguments)
        self._builder.worker = with_arguments(self._builder.worker, arguments)

    async def describe_node(self) -> dict[str, object]:
        return await self._health.node.describe()

    def certificates(self) -> Certificates:
        return K0sCertificates(self._disk, self._supervisor, self._changing)

    def etcd_credentials(self) -> Sequence[Path] | None:
        data = self._disk.path(self._disk.state().data_directory or "/")
        files = [data / "pki" / n for n in ("etcd/ca.crt", "apiserver-etcd-client.crt", "apiserver-etcd-client.key")]
        return files if is_present(data / "etcd/member") and is_present(files[1]) else None

    def kubelet_settings(self) -> tuple[dict[str, object], Sequence[str]] | None:
        """k0s writes the worker profile into the kubelet's configuration file, whose place depends on the release."""
        if self._applied is None or not (launch := self._applied[1]).runs_pods:
            return None
        files = (f"{launch.data_directory}/kubelet-config.yaml", "/run/k0s/kubelet/config.yaml")
        given = (argument_value(launch.arguments, "kubelet-extra-args") or "").split()
        return {}, (*(f"--config={self._disk.path(name)}" for name in files), *given)

    def data_directories(self) -> Sequence[Path]:
        if self._applied is None:
            return ()
        launch = self._applied[1]
        top = launch.data_directory
        return [self._disk.path(name) for name in (top, f"{top}/containerd", launch.pods_directory)]

    def datastore_directory(self, plan: NodePlan) -> Path:
        return self._disk.path(f"{self._builder.launch(showable(plan)).data_directory}/etcd")

    def cluster_settings(self) -> ClusterSettings:
        return self._builder.cluster

    def datastore(self) -> Datastore:
        from kairos_engine_k0s.datastore import K0sDatastore  # noqa: PLC0415 - keeps the agent's start fast

        def prepare(plan: NodePlan) -> Launch:
            launch = self._builder.launch(plan)
            refuse_foreign(self._root, Intent("k0s", launch.data_directory))
            check_node_addresses(launch, plan)
            self._builder.mounts(launch).require()
            self._find_or_install()
            return launch

        return K0sDatastore(self._disk, self._supervisor, self._changing, prepare)

    @property
    def has_external_datastore(self) -> bool:
        if self._applied is None or not (launch := self._applied[1]).is_controller:
            return False
        return self._applied[0].datastore is not None or not (launch.spec.has_etcd or launch.spec.has_sqlite)

    def upgrader(self) -> K0sUpgrader:
        arguments = (*self._builder.controller.in_force.args, *self._builder.worker.in_force.args)
        mirror = partial(mirror_scope, self._builder.controller.config, self._disk)
        return K0sUpgrader(self._disk, HOME, arguments=arguments, mirror=mirror)

    def _find_or_install(self) -> str:
        program = find_program(self._root)
        if program is not None:
            return program
        if self._builder.controller.install.source is None:
            raise EngineError(MISSING)
        installed = install_program(self._builder.controller.install.source, self._root)
        self._disk.remember(program=installed)
        return installed

    def _read_at_start(self, launch: Launch) -> tuple[File, ...]:
        files = self._supervisor.files(launch.definition, self._program)
        return (*files, launch.configuration) if launch.configuration else files

    async def _retire_former_controller(self, plan: NodePlan) -> None:
        """Set the data and keys of another cluster, or from before a restore, aside. k0s would serve them again."""
        cluster = NewCluster(self._disk, HOME)
        if not await asyncio.to_thread(cluster.has_former_data, plan):
            return
        launch = await asyncio.to_thread(self._builder.launch, plan)
        await asyncio.to_thread(self._builder.mounts(launch).require)
        state = await asyncio.to_thread(self._disk.state)
        if state.service:
            await self._supervisor.stop(state.service)
            await finish_in_thread(self._retire_controller, launch.data_directory)
            await finish_in_thread(self._disk.retire, f"{launch.data_directory}/db")  # SQLite
            if plan.join is None:  # otherwise the join token tells whether the pods and their network can stay
                await leave_former_cluster(self._disk, launch)
        await finish_in_thread(cluster.begin, plan)

    def _retire_controller(self, data_directory: str) -> None:
        """Rename a former master's etcd data and keys. They would stop k0s from rejoining as a master."""
        self._disk.remove(TOKENS)
        if retired := self._disk.retire(f"{data_directory}/etcd", OWN):
            _log.warning("this machine's old etcd data is kept in %s", retired)
        if is_present(self._disk.path(f"{data_directory}/pki/ca.key")):
            authority = self._disk.read(f"{data_directory}/pki/ca.crt") or ""
            self._disk.retire(f"{data_directory}/pki", OWN)
            self._disk.write(File(f"{data_directory}/pki/ca.crt", authority, 0o644))  # the kubelet needs it

    def _remove_files(self, state: DiskState) -> None:
        """Remove the remaining files that Kairos created: binary, log and saved state."""
        self.upgrader().remove()
        if state.program:
            Path(state.program).unlink(missing_ok=True)
        self._disk.remove(REVOCATIONS)
        self._disk.remove(RESTORED)
        self._disk.forget()

    async def _status_for_agent(self, plan: NodePlan, launch: Launch) -> EngineStatus:
        """Add the pod networks and a master's credentials to the k0s status. Only the Kairos agent needs them."""
        health = await self._health.health(launch, plan.attachment.endpoint)
        pods = pod_networks(launch, plan.attachment, health.pod_networks)
        status = replace(health.status, pods=pods, port=launch.spec.api_port)
        if status.state is EngineState.STARTING and (advice := rejoin_advice(self._disk, launch, plan)):
            return replace(status, state=EngineState.FAILED, message=advice)
        if status.state is EngineState.READY and launch.spec.provider == "kuberouter":
            has_vpn = bool(plan.attachment.interface)
            advice = await asyncio.to_thread(former_subnet_advice, self._disk, health.pod_networks, has_vpn=has_vpn)
            if advice:
                status = replace(status, state=EngineState.FAILED, message=advice)
        needs_balancer = await asyncio.to_thread(lacks_balancer, self._disk, launch)
        # No master may join while the only one restarts for its balancer. The new one would lead k0s before it has
        # written its manifests, and would delete kube-proxy, kube-router and CoreDNS (pkg/applier).
        is_closed = needs_balancer and launch.is_controller and plan.rejoin is None
        if needs_balancer and status.state is EngineState.READY:
            if await would_start_balancer(self._disk, self._program, launch):
                await self._restart_for_balancer(plan, launch)
                return replace(status, state=EngineState.STARTING, message="k0s restarts for its load balancer")
            if is_closed:
                status = replace(status, state=EngineState.STARTING, message="k0s is turning its load balancer on")
        if status.state is EngineState.READY and not launch.is_controller:
            await self._follow_profile(plan, launch)
        # Do not wait for the node to be ready: its pod network may need other nodes, or a manifest from the user.
        if not health.is_serving or not (kubeconfig := await self._admin_kubeconfig(launch)):
            return status
        self._is_labeled = self._is_labeled or await label_controller(self._disk, launch)
        lacks_reserve = await asyncio.to_thread(self._reserve.is_lacking, kubelet_kubeconfig(launch))
        pod_ranges = launch.spec.pod_ranges if launch.spec.needs_both_families else ()
        status = replace(status, lacks_reserve=lacks_reserve, pod_ranges=pod_ranges)
        host = plan.attachment.endpoint or plan.attachment.node_ip
        status = replace(status, kubeconfig=SecretStr(with_server(kubeconfig, host) if host else kubeconfig))
        await restart_kube_proxy(self._disk, self._program, launch, plan)
        tokens = await self._issued_tokens(plan, launch)
        if not tokens or is_closed:
            return status
        for_masters, for_workers = shared_tokens(tokens, launch.spec)
        return replace(status, join_token=for_masters, worker_token=for_workers)

    async def _restart_for_balancer(self, plan: NodePlan, launch: Launch) -> None:
        async with self._changing:
            if self._applied == (plan, launch):
                _log.info("the cluster now has node-local load balancing, so k0s restarts. Pods keep running")
                self._health.failure.forget()
                self._health.node.forget()
                await self._supervisor.restart(launch.service)

    async def _follow_profile(self, plan: NodePlan, launch: Launch) -> None:
        """Apply the plan again if k0s has fetched another worker profile, which may have its own memory reserve."""
        if await asyncio.to_thread(cached_profile, self._disk, launch) != self._profile:
            async with self._changing:
                if self._applied == (plan, launch):
                    await self._apply(plan)

    async def _issued_tokens(self, plan: NodePlan, launch: Launch) -> dict[str, str]:
        """Return the join tokens that this master has issued.

        If the first master's tokens have changed, apply its configuration again. This does not restart k0s.
        """
        tokens = await self._issuer.tokens(self._program, launch, plan)
        if launch.is_first and tokens != self._tokens:
            async with self._changing:
                if self._applied == (plan, launch):
                    await self._apply(plan)
        return tokens

    async def _admin_kubeconfig(self, launch: Launch) -> str:
        """Return the admin kubeconfig, cached until k0s rewrites its file."""
        file = self._disk.path(f"{launch.data_directory}/{ADMIN}")
        try:
            written = file.stat().st_mtime_ns
        except OSError:
            return ""
        if self._kubeconfig[0] != written:
            self._kubeconfig = (
                written,
                await admin_kubeconfig(self._program, str(self._disk.path(launch.data_directory))),
            )
        return self._kubeconfig[1]
