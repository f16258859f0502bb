"""The engine `k3s`: makes k3s run the node's plan, and reports the state of k3s."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from kairos_core import (
    Disk,
    DiskState,
    Engine,
    EngineError,
    EngineState,
    EngineStatus,
    File,
    Finding,
    Kubectl,
    NodePlan,
    Preview,
    Role,
    SecretStr,
    SupervisedService,
    Supervisor,
    WantedService,
    argument_value,
    ask_kubelet,
    converge_service,
    detect_supervisor,
    node_networks,
    with_server,
)
from kairos_engine_k3s.binary import PROGRAM, find_program, link_kubectl, program_version, told_version, unlink_kubectl
from kairos_engine_k3s.config_checks import advise
from kairos_engine_k3s.configuration import read_configuration
from kairos_engine_k3s.dual_stack import stable_ipv6
from kairos_engine_k3s.flannel import pod_networks
from kairos_engine_k3s.health import Examiner
from kairos_engine_k3s.installer import Installer
from kairos_engine_k3s.launch import AGENT_TOKEN, HOME, Launch, block_of, launch_of, launch_on, token_of, with_token
from kairos_engine_k3s.log_patterns import JOURNAL
from kairos_engine_k3s.manifests import emptied_files
from kairos_engine_k3s.partial_download import remove_parts
from kairos_engine_k3s.preflight import examine, examine_launches, inbound_of
from kairos_engine_k3s.preview import steps_of
from kairos_engine_k3s.settings import AgentSettings, ServerSettings
from kairos_engine_k3s.teardown import tear_down
from kairos_engine_k3s.tokens import Memory, authority, next_token, password, shared_token

_log = logging.getLogger(__name__)

MEMORY = f"{HOME.state}/tokens.json"
"""The file that remembers the cluster's tokens, so that a later token can be told from an earlier one."""

NODE_FINALIZER = "wrangler.cattle.io/node"
"""The finalizer by which k3s' leader deletes a node's password and its line in CoreDNS (pkg/node/controller.go). In k3s
1.21 all servers remove a deleted master from etcd at once. A leader that comes second waits for ever, and with it the
node, though etcd's finalizer is gone."""


class K3sEngine(Engine):
    """k3s on this machine.

    Every `apply` compares the wanted files and arguments with those on the disk and those with which the service was
    started, and changes only what differs; no sentinel freezes a configuration. `root` is put before all paths.
    """

    def __init__(
        self,
        server: ServerSettings | None = None,
        agent: AgentSettings | None = None,
        *,
        root: Path = Path("/"),
        supervisor: Supervisor | None = None,
    ) -> None:
        self._server, self._agent = server or ServerSettings(), agent or AgentSettings()
        self._root, self._disk = root, Disk(HOME, root)
        self._installer = Installer(self._server.install, self._disk)
        self._supervisor = supervisor or detect_supervisor(HOME, root)
        self._examiner = Examiner(self._supervisor, self._disk)
        self._changing = asyncio.Lock()
        self._launch: Launch | None = None
        self._host: str | None = None
        self._memory = Memory()

    async def installed(self) -> str | None:
        program = await asyncio.to_thread(find_program, self._root)
        return await program_version(program) if program else None

    async def apply(self, plan: NodePlan) -> None:
        await asyncio.to_thread(self._launch_of, plan)  # an impossible plan changes nothing
        async with self._changing:
            program = await self._installer.provide_program()
            await asyncio.to_thread(link_kubectl, self._disk)
            launch, memory = await asyncio.to_thread(self._settle, plan)
            await asyncio.to_thread(self._check_data, plan, launch)
            await self._installer.provide_images(launch.data_directory)
            has_news = await self._has_news(launch, memory)
            state = await asyncio.to_thread(self._disk.state)
            if state.service and state.service != launch.service:
                await self._supervisor.stop(state.service)
                if not launch.is_server:
                    await asyncio.to_thread(self._retire_server, state.data_directory)
            self._launch, self._host = launch, plan.attachment.endpoint or plan.attachment.node_ip
            emptied = emptied_files(state.files, launch.manifests, launch.data_directory) if launch.is_server else ()
            wanted = WantedService(
                name=launch.service,
                read_at_start=self._supervisor.files(launch.definition, program),
                read_later=(*launch.manifests, *emptied),
                compared=self._supervisor.files(launch.lasting, program),
                has_news=has_news,
                data_directory=launch.data_directory,
                kubeconfig=launch.kubeconfig if launch.is_server else "",
                health_port=launch.health_port,
            )
            self._memory = memory
            await converge_service(self._supervisor, self._disk, wanted)
            await asyncio.to_thread(self._remember, memory)

    async def status(self) -> EngineStatus:
        if self._installer.progress is not None:
            return EngineStatus(EngineState.STARTING, str(self._installer.progress))
        try:
            launch = self._launch or await asyncio.to_thread(launch_on, self._disk)
            if launch is None:
                return EngineStatus(EngineState.ABSENT)
            status = await self._examiner.status(launch)
            if self._launch is not None:  # the record on the disk does not say how flannel was started
                status = replace(status, pods=await asyncio.to_thread(pod_networks, self._disk, launch))
            is_down = status.state in (EngineState.FAILED, EngineState.STOPPED)
            return status if is_down else await self._with_credentials(status, launch)
        except EngineError as error:
            return EngineStatus(EngineState.FAILED, str(error))

    async def remove(self) -> None:
        async with self._changing:
            state = await asyncio.to_thread(self._disk.state)
            if state.service:
                await self._supervisor.stop(state.service)
            for name in state.files:
                await asyncio.to_thread(self._disk.remove, name)
            if state.data_directory:
                await tear_down(self._root, state.data_directory)
            await asyncio.to_thread(self._forget, state)
            self._launch, self._memory = None, Memory()

    async def expel(self, node_name: str) -> None:
        """Drain and delete the node; with it goes its member of etcd.

        That is a finalizer of k3s (pkg/etcd/member_controller.go, `managed-etcd-controller`), for which the deletion
        waits; there is nothing to do for a worker, SQLite or an external database. The server that is no member any
        more ends; what its init system starts again then fails, or joins anew (k3s#13498, k3s#13623), until `remove`.
        The password of the node's name goes with the node, as a Secret that it owns (pkg/nodepassword/controller.go).
        """
        kubectl = await self._kubectl()
        node = await kubectl.node(node_name)
        if node is None:
            return
        await kubectl.drain(node)
        try:
            await kubectl.delete(node.name)
        except EngineError:
            if not (node.is_control_plane and await kubectl.release(node.name, NODE_FINALIZER)):
                raise
            await kubectl.delete(node.name)

    async def _kubectl(self) -> Kubectl:
        """Return the kubectl of k3s with the administrator's rights. Raises EngineError if k3s is no server."""
        state = await asyncio.to_thread(self._disk.state)
        program = await asyncio.to_thread(find_program, self._root)
        if program is None or not state.kubeconfig:
            raise EngineError("only a k3s server can take a node out of the cluster, and none runs on this machine.")
        return Kubectl((program, "kubectl", f"--kubeconfig={self._disk.path(state.kubeconfig)}"))

    def examine(self, plans: Sequence[NodePlan] = ()) -> Sequence[Finding]:
        install, program, launches = self._server.install, find_program(self._root), self._launches(plans)
        found = examine(self._root, program, installs=install.source is not None or install.is_download)
        advice = advise(self._root, launches, lambda: install.version or (told_version(program) if program else ""))
        return *found, *advice, examine_launches(self._root, launches)

    def _launch_of(self, plan: NodePlan, *, is_preview: bool = False) -> Launch:
        """Return the launch for a plan, with k3s' own configuration file and the node's addresses. Raises EngineError.

        In a preview the interface may not exist yet.
        """
        place = plan.attachment
        configured = read_configuration(self._disk, block_of(plan, self._server, self._agent))
        ipv6 = stable_ipv6(self._disk, place.interface, place.endpoint)
        if ipv6 is None and is_preview:
            ipv6 = f"<the IPv6 address of {place.interface or 'this machine'}>"
        launch = launch_of(plan, self._server, self._agent, configured, ipv6=ipv6)
        return replace(launch, node_networks=node_networks(place))

    def _launches(self, plans: Sequence[NodePlan]) -> list[Launch]:
        """Return the launches for these plans; only those of the service on this machine, if it is among them."""
        launches = []
        for plan in plans:
            with contextlib.suppress(EngineError, ValueError):  # a plan that cannot run needs nothing
                launches.append(self._launch_of(plan, is_preview=True))
        here = _service_on(self._disk)
        return [launch for launch in launches if launch.service == here] or launches

    def preview(self, plan: NodePlan) -> Preview:
        program = find_program(self._root) or PROGRAM
        launch = self._launch_of(plan, is_preview=True)
        steps = steps_of(plan, launch, (self._server, self._agent), self._supervisor.files(launch.definition, program))
        return Preview(launch.service, f"{program} {launch.arguments[0]}", steps, inbound_of(launch))

    async def service(self) -> SupervisedService | None:
        service = await asyncio.to_thread(
            SupervisedService, self._supervisor, self._disk, JOURNAL.blotted, ("K3S_URL",)
        )
        return service if service.name else None

    def _settle(self, plan: NodePlan) -> tuple[Launch, Memory]:
        """Return the launch with the token that holds now, and the tokens to remember."""
        before = Memory.decode(self._disk.read(MEMORY))
        given = token_of(plan)
        if plan.role is Role.CLUSTER_INIT and plan.rejoin is None and before.server and given == before.given:
            plan = replace(plan, rejoin=before.server)  # an agent that has just started may see no peer yet
        launch = self._launch_of(plan)
        found = (self._disk.read(f"{launch.data_directory}/server/token") or "").strip() if launch.is_server else ""
        token = next_token(given, found, before)
        if plan.rejoin and password(token) == password(found):
            token = found  # in full, so that k3s shows it to no other cluster should it join anew
        if token != given:
            launch = self._launch_of(with_token(plan, token))
        server = plan.join.server if plan.join else plan.rejoin or ""
        return launch, Memory(given, found, token, server)

    def _retire_server(self, data_directory: str) -> None:
        """Move the data of a k3s server aside when this machine becomes an agent.

        Else k3s would start with outdated certificates and an outdated etcd, should the machine be a server again.
        """
        retired = self._disk.retire(f"{data_directory}/server")
        if retired is not None:
            _log.warning("this machine is a worker now; the data of its control plane is kept in %s", retired)

    def _check_data(self, plan: NodePlan, launch: Launch) -> None:
        """Refuse to start the first master without its data: k3s would begin an empty cluster of the same name."""
        server = self._disk.path(f"{launch.data_directory}/server")
        begins = launch.is_server and plan.join is None and plan.datastore is None
        is_gone = not (server / "db").exists() or (server / "db/etcd/tombstone").exists()
        before = Memory.decode(self._disk.read(MEMORY))  # outside k3s' directory, so it outlives the loss of all of it
        has_run = (server / "token").exists() or bool(before.found and before.given and before.given == token_of(plan))
        if begins and is_gone and has_run and argument_value(launch.effective, "server") is None:
            raise EngineError(
                f"a cluster began on this machine, and its data in {server}/db is gone: started now, k3s would begin "
                "another one. Bring it back, or start another master, which it joins: see docs/how-to/new-address.md"
            )

    async def _has_news(self, launch: Launch, memory: Memory) -> bool:
        """Say whether k3s must be restarted for its join token, or for the server that it joins.

        It must for the token of another certificate authority. Else k3s uses both until it has joined, and then at its
        next start.
        """
        before = Memory.decode(await asyncio.to_thread(self._disk.read, MEMORY))
        authorities = {authority(before.written), authority(memory.written)} - {""}
        if "K3S_TOKEN" in launch.passing and len(authorities) > 1:
            return True
        is_new = password(before.written) != password(memory.written)
        if launch.is_server:
            return not memory.found and (is_new or before.server != memory.server)
        return is_new and not await ask_kubelet(launch.health_port)

    def _remember(self, memory: Memory) -> None:
        self._memory = memory
        if Memory.decode(self._disk.read(MEMORY)) != memory:
            self._disk.write(File(MEMORY, memory.encode()))

    def _shared(self, found: str) -> str:
        """Return the token with which other nodes are to join; `found` is the one in k3s' file."""
        if found != self._memory.found and password(found) == password(self._memory.written):
            self._remember(replace(self._memory, found=found))  # k3s was started with the token that we wrote
        return shared_token(found, self._memory)

    async def _with_credentials(self, status: EngineStatus, launch: Launch) -> EngineStatus:
        """Add the kubeconfig and the tokens of a master. Workers may join as soon as k3s has written them, and wait."""
        if not launch.is_server:
            return status
        found = await asyncio.to_thread(self._disk.read, f"{launch.data_directory}/server/node-token") or ""
        kubeconfig = await asyncio.to_thread(self._disk.read, launch.kubeconfig) or ""
        if not (found and kubeconfig):
            return status
        token = await asyncio.to_thread(self._shared, found.strip())
        reachable = with_server(kubeconfig, self._host) if self._host else kubeconfig
        return replace(
            status,
            join_token=SecretStr(token),
            worker_token=await asyncio.to_thread(self._agent_token, launch, authority(found)),
            kubeconfig=SecretStr(reachable),
            port=launch.port,
        )

    def _agent_token(self, launch: Launch, cluster: str) -> SecretStr | None:
        """Return the token of agents, None if it is the token of servers.

        k3s writes `agent-token` beside `token`, or as a link to it; a k3s of 2021 writes neither. `cluster` is the hash
        of its certificate authority.
        """
        servers, agents = (
            (self._disk.read(f"{launch.data_directory}/server/{name}") or "").strip()
            for name in ("token", "agent-token")
        )
        if not agents:
            secret = launch.environment.get(AGENT_TOKEN)
            return SecretStr(f"K10{cluster}::node:{secret.get_secret_value()}") if secret and cluster else secret
        return SecretStr(agents) if agents != servers else None

    def _forget(self, state: DiskState) -> None:
        """Remove the remaining files that Kairos made: program, images, kubeconfig, log, and the record itself."""
        remove_parts(self._disk.path(PROGRAM).parent)
        unlink_kubectl(self._disk)
        for name in (state.program, state.images, state.kubeconfig, MEMORY):
            if name:
                self._disk.remove(name)
        self._disk.forget()


def _service_on(disk: Disk) -> str:
    """Return the service that the record on the disk names; none if it cannot be read, as without root."""
    try:
        return disk.state().service
    except EngineError:
        return ""
