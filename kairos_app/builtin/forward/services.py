"""Forwards a member's connections to a ready pod of a Service. Only masters do this.

The caller names a Service, never an address, and only pods that the Service's selector matches are used. So a forward
reaches nothing that the VPN does not. Source: kubernetes.io, concepts/services-networking/endpoint-slices.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from kairos_app.builtin.forward.remote import ServicePort
from kairos_app.builtin.forward.server import Destination, ForwardServer
from kairos_app.builtin.forward.wire import REFUSAL, Reason
from kairos_core import Address, Drop, EngineError, JobHost, PortRanges, ProtocolError, Stream
from kairos_sdk.kubernetes.client import KubernetesClient, Object, Watch

REQUEST_TIMEOUT = 15.0
"""Seconds in which the caller must name a Service, and Kubernetes must list its pods."""

MAX_REQUEST = 256
"""Bytes of a request that are read. The longest valid one has 195."""

_BY_SELECTOR = "endpointslice.kubernetes.io/managed-by=endpointslice-controller.k8s.io"


class Endpoint(NamedTuple):
    """A ready pod's address for one port of a Service, and the pod's node."""

    port_name: str
    address: Address
    node: str


class ServiceServer:
    """Serves the peer service `forward-service`. `ports` is the node's `p2p.incoming_forwards`."""

    def __init__(self, host: JobHost, ports: PortRanges) -> None:
        self._host = host
        self._server = ForwardServer(host, ports, is_draining=self._is_draining)
        self._is_allowed = ports == PortRanges.parse(["1-65535"])

    async def serve(self, stream: Stream) -> None:
        """Read the caller's request, and forward until the stream ends. Raises TransportError, ProtocolError."""
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT):
                wanted = ServicePort.parse((await stream.receive())[:MAX_REQUEST].decode())
        except TimeoutError, ValueError:
            raise ProtocolError(Drop.MALFORMED, "the request for a Service") from None
        pods = Watch(
            "EndpointSlice",
            lambda each: ready_endpoints(each) if each["metadata"]["namespace"] == wanted.namespace else None,
            selector=f"kubernetes.io/service-name={wanted.name},{_BY_SELECTOR}",
        )
        is_listed = asyncio.Event()
        watching = None
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT):
                name = port_name(await self._connect().get("Service", wanted.namespace, wanted.name), wanted)
                watching = asyncio.create_task(pods.run(self._connect, is_listed.set))
                await is_listed.wait()
            if self._choose(pods, name) is Reason.NO_TARGET:
                raise EngineError(f"the Service has no ready pod. See: kubectl get pods -n {wanted.namespace}")
            await self._server.serve(stream, Destination(str(wanted), lambda _: self._choose(pods, name)))
        except (EngineError, TimeoutError) as error:
            await stream.send(REFUSAL + (str(error) or "Kubernetes' API does not answer").encode())
        finally:
            if watching:
                watching.cancel()

    def _is_draining(self) -> bool:
        """Return True if callers should use another master, because this one no longer learns of new pods."""
        return self._host.kubeconfig is None and self._host.online_masters()[:1] not in ([], [self._host.me.peer])

    def _connect(self) -> KubernetesClient:
        if not self._is_allowed:
            raise EngineError("the master accepts no forwards to Services. Set p2p.incoming_forwards: all there")
        if (kubeconfig := self._host.kubeconfig) is None:
            raise EngineError("Kubernetes is not ready on the master. See: kairos status")
        return KubernetesClient(kubeconfig.get_secret_value(), "kairos-forward")

    def _choose(self, pods: Watch[list[Endpoint]], name: str) -> Address | Reason:
        """Return a ready pod, on a live node if there is one: Kubernetes needs a minute to notice a dead node."""
        alive = {member.node for member in self._host.cluster_members() if member.alive}
        ready = [each for endpoints in pods.objects.values() for each in endpoints if each.port_name == name]
        ready.sort(key=lambda each: (each.node not in alive, each.address.is_ipv6, each.address.host))
        return ready[0].address if ready else Reason.NO_TARGET


def port_name(service: Object | None, wanted: ServicePort) -> str:
    """Return the name of the wanted TCP port, which is empty if it has none. Raises EngineError."""
    if service is None:
        raise EngineError(f"the namespace {wanted.namespace} has no such Service. See: kubectl get services -A")
    if not service["spec"].get("selector"):
        raise EngineError("the Service has no selector, and a forward can reach only pods")
    ports = [each for each in service["spec"].get("ports", ()) if each.get("protocol", "TCP") == "TCP"]
    for port in ports:
        if wanted.port in (port["port"], port.get("name")):
            return str(port.get("name", ""))
    listed = ", ".join(str(port["port"]) for port in ports) or "none"
    raise EngineError(f"the Service has no such TCP port. Its TCP ports: {listed}")


def ready_endpoints(endpoint_slice: Object) -> list[Endpoint]:
    """Return the ready endpoints of an EndpointSlice, for each of its ports."""
    return [
        Endpoint(port.get("name", ""), Address(each["addresses"][0], port["port"]), each.get("nodeName", ""))
        for port in endpoint_slice.get("ports") or ()
        for each in endpoint_slice.get("endpoints") or ()
        if each.get("conditions", {}).get("ready", True)
    ]
