"""Changes the version of Kubernetes with `kubeadm upgrade`, and then replaces kubeadm, the kubelet and kubectl.

Source: kubernetes.io, tasks/administer-cluster/kubeadm/kubeadm-upgrade.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

from kairos_core import EngineError, ReleaseFile
from kairos_core.model import READY_TIMEOUT
from kairos_core.version import version_numbers
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.bootstrap import Bootstrap
from kairos_engine_kubeadm.programs import find, kubectl_command, require, run_kubeadm
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_sdk.engine.binary_upgrader import BinaryUpgrader
from kairos_sdk.engine.manifests import format_manifest
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.trees import delete_tree, remove_if_empty
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

API_TIMEOUT = READY_TIMEOUT
"""Seconds to wait for an expected answer of the API server, which may just have been restarted."""

POLL = 1.0
"""Seconds between two requests to the API server."""

STATIC_POD_RESTART = 10.0
"""Seconds in which a new kubelet may restart the API server once more. The master must not count as ready before."""

_log = logging.getLogger(__name__)
_ANYTHING = re.compile(".*", re.DOTALL)
_VERSION = re.compile(r"v\d+\.\d+\.\d+\S*")
_VERSION_ARGUMENTS = {
    "kubeadm": ("version", "--output=short"),
    "kubelet": ("--version",),
    "kubectl": ("version", "--client"),
}
_API_SERVER_IMAGE = re.compile(r"^\s*image: \S*kube-apiserver:(v\d+\.\d+\.\d+)", re.MULTILINE)
_RUNTIME_SOCKET = re.compile(r'^containerRuntimeEndpoint: "?([\w:/.-]+)', re.MULTILINE)
_CHECKPOINTS = ("cpu_manager_state", "memory_manager_state", "allocated_pods_state", "actuated_pods_state")
"""The kubelet's records of its pods' resources. It does not start if the checksum of one is from another format."""
_CLUSTER_VERSION = re.compile(r"^kubernetesVersion: (\S+)", re.MULTILINE)


class KubeadmUpgrader(BinaryUpgrader):
    """Upgrades Kubernetes on this node with kubeadm. The callback `node_name` returns the Kubernetes node name.

    `expecting_restart` is entered for the time in which a new kubelet may restart the API server.
    """

    engine = "kubeadm"
    url = "https://dl.k8s.io/release"
    programs = tuple(_VERSION_ARGUMENTS)
    clients = ("kubectl",)
    cgroup_v1_fix = (  # kubeadm has a check of its own, whatever the kubelet allows
        "add --fail-cgroupv1=false to kubeadm.kubelet_args, and SystemVerification to kubeadm.ignore_preflight_errors"
    )

    def __init__(
        self,
        disk: Disk,
        settings: KubeadmSettings,
        node_name: Callable[[], str],
        *,
        expecting_restart: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        super().__init__(disk, paths.HOME, arguments=settings.kubelet_args)
        self._settings = settings
        self._node_name = node_name
        self._expecting_restart = expecting_restart

    def channel_release(self, channel: str, mirror: str = "") -> str:
        """Read stable.txt, or such as stable-1.34.txt. Source: kubeadm, cmd/kubeadm/app/util/version.go."""
        from kairos_sdk.host.download import Downloader  # noqa: PLC0415 - an agent loads no HTTP client

        label = re.sub(r"^v(?=[0-9])", "stable-", channel)
        answer = Downloader("Kubernetes").read(f"{mirror or self.url}/{label}.txt", "Check the channel's name.")
        return self.release_name(answer.decode(errors="replace")[:64])

    def release_files(self, version: str, architecture: str) -> Sequence[ReleaseFile]:
        places = {name: f"{version}/bin/linux/{architecture}/{name}" for name in self.programs}
        return [ReleaseFile(name=name, path=path, checksums=f"{path}.sha256") for name, path in places.items()]

    def find(self, name: str) -> str | None:
        return find(name, self.disk.root)

    async def version_of(self, name: str, path: str) -> str:
        found = _VERSION.search((await run_program(path, *_VERSION_ARGUMENTS[name]))[1])
        return found[0] if found else "unknown"

    async def installed(self) -> str | None:
        versions = [await self.version_of(name, path) for name in ("kubeadm", "kubelet") if (path := self.find(name))]
        # A package manager may have replaced the binaries without `kubeadm upgrade`.
        versions += filter(None, [api_server_version(self.disk)])
        return min(versions, key=version_numbers, default=None)

    async def migrate(self, version: str) -> None:
        """Run `kubeadm upgrade apply` on the first master to upgrade, and `kubeadm upgrade node` on other nodes."""
        await self._refuse_foreign()
        query = (
            "--namespace=kube-system",
            "configmap/kubeadm-config",
            "--output=jsonpath={.data.ClusterConfiguration}",
        )
        current = (await self._wait_for(_CLUSTER_VERSION, "cannot read the cluster's configuration", *query))[1]
        is_master = self._is_master()
        if not is_master and _minor(version) < _minor(current):
            return  # a worker is going back, and its old kubeadm does not support this cluster
        verb = "apply" if is_master and current != version else "node"
        await finish_in_thread(
            self.disk.write, File(paths.UPGRADE_CONFIG, _upgrade_config(self._settings, verb, version))
        )
        arguments = ("upgrade", verb, f"--config={paths.UPGRADE_CONFIG}", *(("--yes",) if verb == "apply" else ()))
        try:
            await run_kubeadm(self.disk, *arguments, program=str(self.staged(version, "kubeadm")))
        finally:
            self.disk.remove(paths.UPGRADE_CONFIG)

    async def switch(self, version: str) -> None:
        await self._refuse_foreign()
        kubelet = self.find("kubelet")
        with suppress(EngineError):  # a kubelet that does not run has left no files
            if kubelet and _minor(version) < _minor(await self.version_of("kubelet", kubelet)):
                await finish_in_thread(self._prepare_older_kubelet)
        await super().switch(version)

    def _prepare_older_kubelet(self) -> None:
        """Undo what a newer minor version has changed in the kubelet's files. The node is drained, or will be reset."""
        for name in _CHECKPOINTS:
            self.disk.remove(f"/var/lib/kubelet/{name}")
        # kubeadm 1.34 moves the runtime's socket from the flags to a file that older releases do not read.
        socket = _RUNTIME_SOCKET.search(self.disk.read(paths.KUBELET_INSTANCE_CONFIG) or "")
        flags = self.disk.read(paths.KUBELET_FLAGS) or ""
        if socket and flags and "--container-runtime-endpoint" not in flags:
            flags = flags.replace('="', f'="--container-runtime-endpoint={socket[1]} ', 1)
            self.disk.write(File(paths.KUBELET_FLAGS, flags))

    async def confirm(self, version: str) -> None:
        """Wait until the new kubelet has reported. Until then, the Node keeps the old kubelet's Ready condition."""
        query = (f"node/{self._node_name()}", "--output=jsonpath={.status.nodeInfo.kubeletVersion}")
        expected = re.compile(rf"^{re.escape(version)}$")
        with self._expecting_restart():
            await self._wait_for(expected, f"the kubelet {version} has not started", *query)
            if not self._is_master():
                return
            await asyncio.sleep(STATIC_POD_RESTART)
        try:
            await self._restart_proxy()
        except EngineError as error:
            _log.warning("Services may use outdated endpoints on this node for two minutes: %s", error)

    async def _restart_proxy(self) -> None:
        """Replace this master's kube-proxy pod, if it has one. Its rules stay in the kernel meanwhile.

        After the restarts of the local API server, kube-proxy backs off for a minute or more. It would miss the drain
        of the next node, and keep sending requests to the evicted pods.
        """
        node = f"--field-selector=spec.nodeName={self._node_name()}"
        pods = ("pods", "--namespace=kube-system", "--selector=k8s-app=kube-proxy", node)
        names = (await self._wait_for(_ANYTHING, "cannot list the pods", *pods, "--output=name", is_admin=True))[0]
        if names.strip():
            await run_program(*kubectl_command(self.disk), "delete", "--namespace=kube-system", *names.split())
            is_ready = "--output=jsonpath={.items[*].status.containerStatuses[*].ready}"
            await self._wait_for(re.compile("true"), "kube-proxy has not started", *pods, is_ready, is_admin=True)

    def _is_master(self) -> bool:
        record = Bootstrap(self.disk, self._settings).record()
        return record is not None and record.is_master

    def remove(self) -> None:
        if self.ordered:  # kubeadm leaves a copy of etcd's data there
            for copy in list(self.disk.path(paths.UPGRADE_COPIES).glob("kubeadm-*")):
                delete_tree(copy, ignore_errors=True)
            remove_if_empty(self.disk.path(paths.UPGRADE_COPIES))
        super().remove()

    async def _wait_for(
        self, expected: re.Pattern[str], problem: str, *query: str, is_admin: bool = False
    ) -> re.Match[str]:
        """Repeat `kubectl get` until its output matches the expected pattern.

        kubectl uses the administrator's credentials if `is_admin` is set, and otherwise the kubelet's.
        """
        kubeconfig = self.disk.path(paths.ADMIN_KUBECONFIG if is_admin else paths.KUBELET_KUBECONFIG)
        options = (f"--kubeconfig={kubeconfig}", "--request-timeout=10s")
        command = ("env", "NO_PROXY=*", require("kubectl", self.disk.root), *options, "get", *query)
        deadline = time.monotonic() + API_TIMEOUT
        while True:
            try:
                reason = "See: kairos engine logs"
                if found := expected.search((await run_program(*command))[1]):
                    return found
            except EngineError as error:
                reason = str(error).strip().rpartition("\n")[2][-200:]
            if time.monotonic() > deadline:
                raise EngineError(f"{problem} after {API_TIMEOUT:.0f} s. {reason}")
            await asyncio.sleep(POLL)


def api_server_version(disk: Disk) -> str:
    """Return the version of this machine's API server, or "" if it has none. Raises EngineError."""
    found = _API_SERVER_IMAGE.search(disk.read(f"{paths.STATIC_PODS}/kube-apiserver.yaml") or "")
    return found[1] if found else ""


def _minor(version: str) -> tuple[int, ...]:
    return version_numbers(version)[:2]


def _upgrade_config(settings: KubeadmSettings, verb: str, version: str) -> str:
    options: dict[str, Any] = {
        "imagePullPolicy": settings.pull_policy,
        "ignorePreflightErrors": list(settings.ignore_preflight_errors),
        **({"patches": {"directory": settings.patches}} if settings.patches else {}),
        **({"kubernetesVersion": version} if verb == "apply" else {}),
    }
    return format_manifest([{"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "UpgradeConfiguration", verb: options}])
