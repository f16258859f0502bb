"""The readiness of this machine's node, read from a fake API server with a kubelet's certificate."""

from __future__ import annotations

import json
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kairos_core.kubernetes.credentials import read_kubeconfig
from kairos_sdk.engine import node_status
from kairos_sdk.engine.node_status import (
    FIRST_REPORT_TIMEOUT,
    GRACE,
    POLL_INTERVAL,
    REGISTRATION_TIMEOUT,
    TRUSTED,
    NodeHealth,
    OwnNode,
    node_name,
)
from kairos_sdk.engine.services import ServiceCheck
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.k3s.custom_cni import NO_NETWORK
from kairos_testing.k3s.identity import KubeletIdentity, issue_identity

NAME = "a-machine.with-a-long-name." + "x" * 120


def _answer(status: str, message: str = "", *, age: float | None = None) -> tuple[int, str]:
    ready = {"type": "Ready", "status": status, "message": message}
    if age is not None:
        ready["lastHeartbeatTime"] = f"{datetime.now(UTC) - timedelta(seconds=age):%Y-%m-%dT%H:%M:%SZ}"
    return 200, json.dumps({"status": {"conditions": [{"type": "DiskPressure", "status": "False"}, ready]}})


class Watched:
    """An `OwnNode` with a fake clock and a fake API server."""

    def __init__(self, kubeconfig: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now, self.asked = 0.0, 0
        self.answer: tuple[int, str] | Exception = _answer("True")
        self._node, self._kubeconfig = OwnNode(lambda: self.now), kubeconfig
        monkeypatch.setattr(node_status, "ask_server", self._ask)
        self.is_proxy_stale = False
        monkeypatch.setattr(ServiceCheck, "is_stale", self._is_stale)

    async def _is_stale(self, _: object) -> bool:
        return self.is_proxy_stale

    async def _ask(self, _: object, path: str, accept: str) -> tuple[int, str]:
        assert (path, accept) == (f"/api/v1/nodes/{NAME}", "application/json")
        self.asked += 1
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    async def after(self, seconds: float) -> NodeHealth:
        self.now += seconds
        return await self._node.health(self._kubeconfig)

    def forget(self) -> None:
        self._node.forget()


@pytest.fixture
def kubeconfig(tmp_path: Path) -> Path:
    authority, clients = new_authority("server"), new_authority("client")
    KubeletIdentity(tmp_path).save("https://127.0.0.1:6444", authority.certificate, issue_identity(clients, NAME))
    return tmp_path / "agent/kubelet.kubeconfig"


@pytest.fixture
def watched(kubeconfig: Path, monkeypatch: pytest.MonkeyPatch) -> Watched:
    return Watched(kubeconfig, monkeypatch)


def test_a_kubelet_kubeconfig_with_certificate_files_yields_the_node_name(kubeconfig: Path) -> None:
    credentials = read_kubeconfig(kubeconfig)
    assert (credentials.host, credentials.port) == ("127.0.0.1", 6444)
    assert ssl.PEM_cert_to_DER_cert(credentials.authority)
    assert "PRIVATE KEY" in credentials.client
    assert node_name(credentials) == NAME


def test_a_certificate_without_a_node_name_is_rejected(tmp_path: Path) -> None:
    authority = new_authority("client")
    admin = issue(authority, "system:admin", "system:masters")
    KubeletIdentity(tmp_path).save("https://127.0.0.1:6444", authority.certificate, admin)
    with pytest.raises(ValueError, match="not a Kubernetes node certificate"):
        node_name(read_kubeconfig(tmp_path / "agent/kubelet.kubeconfig"))


async def test_the_complaints_of_a_starting_kubelet_are_shortened(watched: Watched) -> None:
    watched.answer = _answer("False", "[PLEG is not healthy, Network plugin returns error: cni plugin not initialized]")
    assert (await watched.after(0)).trouble.endswith("s: waiting for the pod network (cni plugin not initialized)")


async def test_the_node_status_is_cached_while_the_node_is_ready(watched: Watched) -> None:
    watched.answer = _answer("False", "no network yet")
    assert (await watched.after(0)).trouble == f"the node {NAME} is not Ready in Kubernetes: no network yet"
    watched.answer = _answer("True")
    assert (await watched.after(POLL_INTERVAL / 2)).trouble
    assert await watched.after(POLL_INTERVAL) == NodeHealth()
    await watched.after(TRUSTED / 2)
    assert watched.asked == 2
    watched.answer = _answer("Unknown", "Kubelet stopped posting node status.")
    assert (await watched.after(TRUSTED)).trouble.endswith("Kubelet stopped posting node status.")


async def test_a_node_is_not_ready_until_its_restarted_kubelet_has_reported(watched: Watched) -> None:
    watched.answer = _answer("True", age=60)
    assert await watched.after(0) == NodeHealth()
    watched.forget()
    assert "the restarted kubelet has not reported" in (await watched.after(0)).trouble
    watched.answer = _answer("False", "PLEG is not healthy", age=0)
    assert "PLEG is not healthy" in (await watched.after(POLL_INTERVAL)).trouble
    watched.answer = _answer("True", age=0)
    assert await watched.after(POLL_INTERVAL) == NodeHealth()


async def test_the_old_ready_condition_is_trusted_if_a_restarted_kubelet_stays_silent(watched: Watched) -> None:
    watched.answer = _answer("True", age=60)
    watched.forget()
    assert (await watched.after(10 * FIRST_REPORT_TIMEOUT)).trouble
    assert await watched.after(FIRST_REPORT_TIMEOUT) == NodeHealth()


async def test_a_known_node_that_disappears_counts_as_deleted(watched: Watched) -> None:
    ready, watched.answer = watched.answer, (404, "")
    assert await watched.after(0) == NodeHealth(f"Kubernetes has no node {NAME}")
    watched.answer = ready
    assert await watched.after(TRUSTED) == NodeHealth()
    watched.answer = (404, "")
    assert await watched.after(TRUSTED) == NodeHealth(f"the node {NAME} was deleted from Kubernetes", is_deleted=True)
    watched.forget()  # a new kubelet will register the node again
    assert not (await watched.after(0)).is_deleted


async def test_a_node_that_never_registers_counts_as_deleted_after_a_timeout(watched: Watched) -> None:
    watched.answer = (404, "")
    await watched.after(0)
    watched.answer = TimeoutError()  # its kubelet cannot register during an outage either
    await watched.after(POLL_INTERVAL)
    watched.answer = (404, "")
    assert not (await watched.after(REGISTRATION_TIMEOUT)).is_deleted
    assert not (await watched.after(REGISTRATION_TIMEOUT - POLL_INTERVAL)).is_deleted
    assert (await watched.after(POLL_INTERVAL)).is_deleted


async def test_a_ready_node_stays_ready_during_a_short_api_server_outage(watched: Watched) -> None:
    ready, watched.answer = watched.answer, TimeoutError()
    assert "no answer within" in (await watched.after(0)).trouble
    watched.answer = ready
    assert await watched.after(TRUSTED) == NodeHealth()
    watched.answer = ConnectionRefusedError("refused")
    assert await watched.after(GRACE - 1) == NodeHealth()
    assert await watched.after(TRUSTED) == NodeHealth("the API server is unreachable (refused)")


async def test_a_node_is_not_ready_if_its_kube_proxy_has_missed_a_service(watched: Watched) -> None:
    watched.is_proxy_stale = True
    health = await watched.after(0)
    assert health.has_stale_proxy
    assert health.trouble.startswith("kube-proxy does not see new Services. Restart it: kubectl")
    assert health.trouble.endswith(f"spec.nodeName={NAME}")
    watched.answer = TimeoutError()
    assert await watched.after(POLL_INTERVAL) == health


async def test_a_node_without_a_kubeconfig_is_reported_as_not_joined(tmp_path: Path) -> None:
    assert await OwnNode().health(tmp_path / "none") == NodeHealth("the node has not joined yet")


@pytest.mark.parametrize("answer", [(500, "no"), (200, "no JSON"), (200, "[]"), (200, '{"status": {}}')])
async def test_a_response_without_a_ready_condition_counts_as_not_ready(
    answer: tuple[int, str], watched: Watched
) -> None:
    watched.answer = answer
    assert (await watched.after(0)).trouble.startswith(f"the node {NAME} is not Ready in Kubernetes: ")


async def test_a_slow_api_server_is_asked_less_often(watched: Watched, monkeypatch: pytest.MonkeyPatch) -> None:
    async def time_out(*_: object, accept: str) -> None:
        watched.now, watched.asked = watched.now + 4.0, watched.asked + 1
        raise TimeoutError

    monkeypatch.setattr(node_status, "ask_server", time_out)
    await watched.after(0.0)
    await watched.after(11.0)
    assert watched.asked == 1
    await watched.after(1.0)
    assert watched.asked == 2


@pytest.mark.parametrize(
    ("status", "message", "is_enough"),
    [
        ("False", NO_NETWORK, True),
        ("False", NO_NETWORK.replace("cni plugin not initialized", "no CNI configuration file"), True),  # CRI-O
        ("False", f"[PLEG is not healthy, {NO_NETWORK}]", False),
        ("False", "container runtime is down", False),
        ("Unknown", NO_NETWORK, False),
    ],
)
async def test_a_custom_cni_excuses_only_the_missing_pod_network(
    watched: Watched, kubeconfig: Path, status: str, message: str, is_enough: bool
) -> None:
    watched.answer = _answer(status, message)
    health = await OwnNode().health(kubeconfig, has_custom_cni=True)
    assert (not health.trouble, health.lacks_pod_network) == (is_enough, is_enough)
    assert (await OwnNode().health(kubeconfig)).is_unready
