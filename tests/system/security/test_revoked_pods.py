"""The removal of a revoked node's pods, against a real kube-apiserver with the Node authorizer."""

from __future__ import annotations

import asyncio
import json
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest

from kairos_core.cluster.removal.node_removal import NodeRemoval
from kairos_core.cluster.view import RemovalStatus
from kairos_core.kubernetes.api_requests import request_server
from kairos_core.kubernetes.credentials import parse_kubeconfig
from kairos_core.model import PeerId
from kairos_core.runtime.node_removal import NodeRemovalDriver
from kairos_core.settings import SecretStr
from kairos_sdk.engine.drain import Kubectl
from kairos_sdk.engine.health import server_health
from kairos_testing.engines import FakeEngine
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.k3s.kubeconfig import format_kubeconfig
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.ports import free_port

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]

DEADLINE = 120.0
PODS, SECRETS = "/api/v1/namespaces/default/pods", "/api/v1/namespaces/default/secrets"


@dataclass(frozen=True)
class Cluster:
    """The kubeconfigs of the administrator and of the kubelet of the node `stolen`, and the administrator's kubectl."""

    admin: str
    kubelet: str
    kubectl: Kubectl

    async def create(self, path: str, name: str, metadata: Any = None, **fields: Any) -> None:
        status, text = await request(
            self.admin, f"POST {path}", {"metadata": {"name": name, **(metadata or {})}, **fields}
        )
        assert status == HTTPStatus.CREATED, text

    async def add_pod(self, name: str, node: str = "stolen", **metadata: Any) -> None:
        """Bind a pod to a node. It uses the Secret with its own name, unless it is a mirror pod."""
        secrets = [] if "annotations" in metadata else [{"name": name}]
        spec = {"nodeName": node, "containers": [{"name": "app", "image": "none"}], "imagePullSecrets": secrets}
        await self.create(SECRETS, name)
        await self.create(PODS, name, metadata, spec=spec)

    async def pods(self) -> list[str]:
        return [pod["metadata"]["name"] for pod in json.loads((await request(self.admin, f"GET {PODS}"))[1])["items"]]

    async def kubelet_reads(self, secret: str) -> bool:
        status, text = await request(self.kubelet, f"GET {SECRETS}/{secret}")
        assert status in (HTTPStatus.OK, HTTPStatus.FORBIDDEN), text
        return status == HTTPStatus.OK


class DrainingEngine(FakeEngine):
    """Removes a node as the real engines do."""

    def __init__(self, kubectl: Kubectl) -> None:
        super().__init__()
        self._kubectl = kubectl

    async def expel(self, node_name: str) -> None:
        if node := await self._kubectl.node(node_name):
            await self._kubectl.drain(node)
            await self._kubectl.delete(node.name)


async def request(kubeconfig: str, line: str, body: Any = None) -> tuple[int, str]:
    headers = {"Content-Type": "application/json"}
    return await request_server(parse_kubeconfig(kubeconfig), line, headers, json.dumps(body) if body else "")


async def until(holds: Callable[[], Awaitable[bool]], what: str) -> None:
    deadline = time.monotonic() + DEADLINE
    while not await holds():
        assert time.monotonic() < deadline, what
        await asyncio.sleep(0.2)


async def revoke(cluster: Cluster, name: str = "stolen") -> RemovalStatus:
    """Remove a revoked node, and return the first status that completes an attempt."""
    reports: asyncio.Queue[RemovalStatus] = asyncio.Queue()
    expeller = NodeRemovalDriver(DrainingEngine(cluster.kubectl), lambda _, farewell: reports.put_nowait(farewell))
    expeller.kubeconfig = SecretStr(cluster.admin)
    expeller.want((NodeRemoval("kairos-1", PeerId(bytes(32)), name, is_revoked=True),))
    async with asyncio.timeout(DEADLINE), asyncio.TaskGroup() as tasks:
        running = tasks.create_task(expeller.run())
        while not (report := await reports.get()).is_done and not report.message:
            pass
        running.cancel()
    return report


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Start etcd and kube-apiserver on loopback."""
    programs = fetch_kubernetes().prefix / "bin"
    api, client, peer = free_port(), free_port(), free_port()
    authority = new_authority("test")
    authority.save(tmp_path, "ca")
    issue(authority, "api", "api", ["127.0.0.1"]).save(tmp_path, "api")
    users = issue(authority, "admin", "system:masters"), issue(authority, "system:node:stolen", "system:nodes")
    admin, kubelet = (format_kubeconfig(f"https://127.0.0.1:{api}", authority.certificate, user) for user in users)
    (tmp_path / "admin.conf").write_text(admin)
    url = f"http://127.0.0.1:{client}"
    commands = (
        f"etcd --data-dir=etcd --listen-client-urls={url} --advertise-client-urls={url} "
        f"--listen-peer-urls=http://127.0.0.1:{peer}",
        f"kube-apiserver --etcd-servers={url} --secure-port={api} "
        "--bind-address=127.0.0.1 --advertise-address=127.0.0.1 "
        "--endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/24 --authorization-mode=Node,RBAC "
        "--enable-admission-plugins=NodeRestriction --disable-admission-plugins=ServiceAccount --client-ca-file=ca.crt "
        "--tls-cert-file=api.crt --tls-private-key-file=api.key --service-account-issuer=test "
        "--service-account-key-file=api.crt --service-account-signing-key-file=api.key",
    )
    with ExitStack() as stack, (tmp_path / "log").open("w") as log:
        for program, *flags in map(str.split, commands):
            process = subprocess.Popen([programs / program, *flags], cwd=tmp_path, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)
        options = f"--kubeconfig={tmp_path}/admin.conf", f"--cache-dir={tmp_path}/cache"
        yield Cluster(admin, kubelet, Kubectl((str(programs / "kubectl"), *options)))


async def test_a_revoked_kubelet_reads_no_secret_once_its_node_is_reported_as_removed(cluster: Cluster) -> None:
    async def is_ready() -> bool:
        is_up = not (await server_health(cluster.admin)).trouble
        return is_up and (await request(cluster.admin, "GET /api/v1/namespaces/default"))[0] == HTTPStatus.OK

    await until(is_ready, "the API server does not start")
    await cluster.create("/api/v1/nodes", "stolen")
    owner = {"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "agent", "uid": "1", "controller": True}
    await cluster.add_pod("daemon", ownerReferences=[owner])
    await cluster.add_pod("budgeted", labels={"app": "web"})
    await cluster.add_pod("finalized", finalizers=["example.com/never"])
    await cluster.add_pod("mirror", annotations={"kubernetes.io/config.mirror": "1"})
    await cluster.add_pod("elsewhere", "other")
    await cluster.add_pod("unscheduled", "")
    budget = {"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}}
    await cluster.create("/apis/policy/v1/namespaces/default/poddisruptionbudgets", "web", spec=budget)
    await until(lambda: cluster.kubelet_reads("finalized"), "the kubelet never had access")

    assert (await revoke(cluster, ",")).is_done, "a name that is a field selector matches no pod"
    report = await revoke(cluster)
    names = ("budgeted", "daemon", "finalized")
    assert report == RemovalStatus(is_done=True, secrets=tuple(f"default/{name}" for name in names))
    assert [await cluster.kubelet_reads(name) for name in names] == [False] * 3
    assert await cluster.pods() == ["elsewhere", "unscheduled"]
    assert await cluster.kubectl.node("stolen") is None

    # Without its Node the kubelet still reads the Secrets of pods bound to its name, so a pod that stays is a failure.
    await cluster.add_pod("protected")
    await until(lambda: cluster.kubelet_reads("protected"), "a pod without its Node gives no access")
    group = "/apis/admissionregistration.k8s.io/v1"
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["DELETE"], "resources": ["pods"]}
    policy = {
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "false", "message": "keep it"}],
    }
    await cluster.create(f"{group}/validatingadmissionpolicies", "keep", spec=policy)
    binding = {"policyName": "keep", "validationActions": ["Deny"]}
    await cluster.create(f"{group}/validatingadmissionpolicybindings", "keep", spec=binding)

    async def is_enforced() -> bool:
        return (await request(cluster.admin, f"DELETE {PODS}/protected?dryRun=All"))[0] != HTTPStatus.OK

    await until(is_enforced, "the policy has no effect")
    report = await revoke(cluster)
    assert not report.is_done
    assert "default/protected" in report.message
    assert report.message.endswith("keep it")
