"""The conformance checks for engines. They run on a lab machine, so they never change the developer's machine.

    async with Lab(1, containers=True) as lab:
        await check_engine_on_machine(lab.machines[0], "mine", data_directory="/var/lib/mine")

They include `engines.check_engine`, plus regression checks for bugs that engines have had.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kairos_core.agent.assembly import engine_offer
from kairos_core.config import parse_config
from kairos_core.errors import EngineError
from kairos_core.host.lan_addresses import lan_attachment
from kairos_core.interfaces import Engine
from kairos_core.interfaces.cluster_settings import SettingScope
from kairos_core.kubernetes.api_requests import request_server
from kairos_core.kubernetes.credentials import parse_kubeconfig, with_server
from kairos_core.model import API_PORT, EngineState, EngineStatus, Join, NodePlan, Role
from kairos_core.registry.registry import load_plugins
from kairos_core.settings import SecretStr
from kairos_sdk.engine.health import server_health
from kairos_testing.agent_tasks import agent_tasks
from kairos_testing.agents import CONFIG, Agent, Network
from kairos_testing.datastores import check_datastore
from kairos_testing.engines import PLAN, check_engine
from kairos_testing.lab import Machine
from kairos_testing.lab.link import HUB_HOST, ipv4_of

POLL = 0.2
"""Seconds between two requests for an engine's status."""

NO_ANSWER = 0
"""In place of a status code. Deleting a k3s node removes its etcd member, so k3s may exit before it answers."""


async def check_engine_on_machine(  # noqa: PLR0913 - the options are keyword-only
    machine: Machine,
    name: str,
    *,
    data_directory: str,
    sections: Mapping[str, Any] | None = None,
    patience: float = 60.0,
    datastore: bool = True,
) -> None:
    """Check the named engine on a machine that has its binaries. Raises AssertionError.

    `data_directory` holds a master's datastore, and is emptied by the check. `sections` are the engine's config
    sections; put a flag for the hardware into the masters' one. `patience` is the timeout of one start in seconds.
    `datastore=False` omits the checks of snapshots.
    """
    Agent(machine).configure(Network.new(1).cloud_config(sections=sections, plugins={"engine": name}))
    command = (sys.executable, "-m", __name__, data_directory, str(patience), "datastore" if datastore else "")
    done = await machine.run(*command, check=False, timeout=8 * patience)
    assert done.code == 0, f"the engine {name} fails a check:\n{done.stderr[-4000:]}"


@dataclass(frozen=True, slots=True)
class Conformance:
    """The conformance checks for an engine that runs on the first master.

    `make` creates a new engine object, which simulates a restart of the agent. `make_plain` creates one without the
    user's settings, as on a machine that takes over the cluster.
    """

    make: Callable[[], Engine]
    plan: NodePlan
    data_directory: Path
    patience: float
    has_datastore: bool = True
    make_plain: Callable[[], Engine] | None = None

    async def run(self) -> None:
        """Run all checks. Raises AssertionError."""
        engine = self.make()
        await engine.apply(self.plan)
        status = await self._until(engine, lambda status: status.state is EngineState.READY)
        assert status.kubeconfig is not None, f"the engine must be ready again after a restart: {status.message}"
        kubeconfig = status.kubeconfig.get_secret_value()
        self._check_ports(engine, status, kubeconfig)
        self._check_previews(self.make())
        await self._check_loopback_certificate(kubeconfig)
        await self._check_pod_networks(engine)
        await self._check_cluster_settings(engine)
        plan = self.plan
        if self.has_datastore and engine.datastore() is not None:
            with tempfile.TemporaryDirectory() as directory:
                plan = await check_datastore(engine, plan, Path(directory), self.patience)
        await self._check_deleted_node(kubeconfig)
        await replace(self, plan=plan)._check_lost_data(engine)

    def _check_ports(self, engine: Engine, status: EngineStatus, kubeconfig: str) -> None:
        port = parse_kubeconfig(kubeconfig).port
        assert status.port == port, f"kubectl uses EngineStatus.port, so it must be the API's {port}, not {status.port}"
        inbound = engine.preview(self.plan).inbound
        assert f"{status.port}/tcp" in inbound.ports, f"firewall advice must have the API server's port: {inbound}"
        assert inbound.networks, "firewall advice must have the networks of pods and services"

    def _check_previews(self, engine: Engine) -> None:
        """Preview the other role too, as the firewall does. After a start, it gets the flags for the hardware."""
        join = Join(f"https://{ipv4_of(HUB_HOST)}:{API_PORT}", SecretStr("(not known yet)"))
        for plan in (self.plan, replace(self.plan, role=Role.WORKER, cluster_token=None, join=join)):
            preview = engine.preview(plan)
            assert all(step.why for step in preview.steps), f"each step of a {plan.role} needs a reason: {preview}"
            assert engine.inbound(plan) == preview.inbound, f"a {plan.role} must have the ports that its preview shows"

    async def _check_loopback_certificate(self, kubeconfig: str) -> None:
        error = (await server_health(with_server(kubeconfig, "127.0.0.1"))).trouble
        assert not error, f"clients reach the API server through 127.0.0.1, so it must be valid for that: {error}"

    async def _check_pod_networks(self, engine: Engine) -> None:
        pods = (await self._until(engine, lambda status: bool(status.pods and status.pods.own))).pods
        assert pods is not None, "the engine must report its pod networks, or the VPN drops their traffic"
        assert pods.own, "the engine must report the pod subnet of its node"
        assert pods.interface == self.plan.attachment.interface, f"pods must use the plan's interface: {pods}"
        restarted = self.make()
        async with agent_tasks():
            await restarted.apply(self.plan)
            again = (await restarted.status()).pods
        assert again in (None, pods), f"a restarted agent must not withdraw the pod networks: {again}"

    async def _check_cluster_settings(self, engine: Engine) -> None:
        settings = engine.cluster_settings()
        if settings is None:
            return
        own = settings.own()
        before = engine.preview(self.plan)
        values = {each.name: each.value for each in own}
        assert len(values) == len(own), f"the names of the cluster's settings must be unique: {own}"
        assert all(each.scope is not SettingScope.REGISTRATION for each in own), f"own() has a node's setting: {own}"
        assert all(name.startswith("/") for each in own for name in each.files), f"files must be absolute: {own}"
        assert not settings.among({"hostname": "edge"}), "among() must skip what is not the engine's"
        settings.inherit(values | {"from-a-newer-release": SecretStr("unknown")})
        assert engine.preview(self.plan) == before, "inheriting the own values must not change how Kubernetes starts"
        await engine.apply(self.plan)
        status = await engine.status()
        assert status.state is EngineState.READY, f"inheriting the own values must restart nothing: {status.message}"
        if self.make_plain is not None:
            self._check_heir(self.make_plain(), values, before.inbound.networks)

    def _check_heir(self, heir: Engine, values: Mapping[str, SecretStr], networks: Sequence[str]) -> None:
        settings = heir.cluster_settings()
        arguments = heir.arguments()
        assert settings is not None, "cluster_settings() must work without settings"
        own = settings.own()
        settings.inherit(values)
        if arguments is not None:
            heir.use_arguments(arguments)
        assert settings.own() == own, "own() must not return inherited settings"
        found = heir.preview(self.plan).inbound.networks
        assert found == networks, f"a new master must inherit the networks {networks}, but has {found}"

    async def _check_deleted_node(self, kubeconfig: str) -> None:
        async def request(method: str, patch: str = "") -> tuple[int, str]:
            line = f"{method} /api/v1/nodes/{self.plan.node_name}"
            headers = {"Content-Type": "application/merge-patch+json"} if patch else {}
            try:
                return await request_server(parse_kubeconfig(kubeconfig), line, headers, patch)
            except OSError:
                return NO_ANSWER, ""

        assert (await request("GET"))[0] == 200, "the kubeconfig must give access to the node"
        for _ in range(2):  # a kubelet that has just started registers its node, but only once
            code, answer = await request("DELETE")
            assert code in (200, NO_ANSWER), f"the kubeconfig must be an administrator's: {code} {answer}"
            # k3s does not remove its own etcd member, so its finalizer would keep the node.
            if '"deletionTimestamp"' in (await request("GET"))[1]:
                await request("PATCH", '{"metadata": {"finalizers": null}}')
            status = await self.make().status()
            if (await request("GET"))[0] != 200:
                break
        assert status.state is not EngineState.READY, "the engine must not be ready unless its node is"

    async def _check_lost_data(self, engine: Engine) -> None:
        """Check that the first master creates no second cluster after data loss, even if other masters are down."""
        service = await engine.service()
        assert service is not None, "the engine must have a service, for `kairos engine stop`"
        await service.stop()
        for path in await asyncio.to_thread(lambda: list(self.data_directory.iterdir())):
            shutil.rmtree(path, ignore_errors=True)
            path.unlink(missing_ok=True)
        for rejoin in (None, f"https://{ipv4_of(HUB_HOST)}:{API_PORT}"):
            try:
                await engine.apply(replace(self.plan, rejoin=rejoin))
            except EngineError:
                continue
            status = await self._until(engine, lambda status: status.state is not EngineState.STARTING)
            is_down = status.state is not EngineState.READY and (rejoin or status.state is EngineState.FAILED)
            assert is_down, f"a master that lost its data must fail or rejoin, not be {status.state} (rejoin={rejoin})"

    async def _until(self, engine: Engine, holds: Callable[[EngineStatus], bool]) -> EngineStatus:
        """Poll the engine's status until a condition holds or time is up, and return the last status."""
        deadline = time.monotonic() + self.patience
        while not holds(status := await engine.status()) and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(POLL)
        return status


def main(data_directory: str, patience: str, datastore: str = "datastore") -> None:
    """Check the engine that this machine's configuration names."""
    plugins = load_plugins()
    config = parse_config([(CONFIG, Path(CONFIG).read_text())], plugins.sections())
    offer = engine_offer(config, plugins)
    assert offer is not None, "no engine is installed"
    plan = replace(PLAN, role=Role.CLUSTER_INIT, attachment=replace(lan_attachment(), carries_pods=True))
    checks = Conformance(
        lambda: offer.create(config.settings),
        plan,
        Path(data_directory),
        float(patience),
        has_datastore=bool(datastore),
        make_plain=offer.create,
    )
    asyncio.run(check_engine(checks.make, plan, checks.patience, then=checks.run))


if __name__ == "__main__":
    main(*sys.argv[1:])
