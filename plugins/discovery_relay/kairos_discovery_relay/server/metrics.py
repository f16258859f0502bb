"""Serves the relay's Prometheus metrics at any HTTP path, on loopback by default."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from prometheus_client import CollectorRegistry, PlatformCollector, ProcessCollector, start_http_server
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from kairos_core import Address, NetworkError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.server.relay import Relay


class RelayCollector(Collector):
    """Collects the metrics for each scrape. It runs in another thread, so it only reads counters."""

    def __init__(self, relay: Relay) -> None:
        self._relay = relay

    def collect(self) -> Iterator[Metric]:
        relay = self._relay
        yield GaugeMetricFamily("kairos_relay_rooms", "Networks with a connected member", value=len(relay.rooms))
        yield GaugeMetricFamily("kairos_relay_members", "Connected members", value=relay.rooms.members)
        yield GaugeMetricFamily("kairos_relay_streams", "Streams, including pending ones", value=len(relay.calls))
        connections = relay.hosts.connections
        yield GaugeMetricFamily("kairos_relay_connections", "Connections, including handshakes", value=connections)
        yield GaugeMetricFamily("kairos_relay_waiting_bytes", "Bytes in send queues", value=relay.memory)
        yield CounterMetricFamily("kairos_relay_bytes", "Bytes forwarded to members", value=relay.bytes)
        yield CounterMetricFamily("kairos_relay_frames", "Frames forwarded to members", value=relay.frames)
        yield CounterMetricFamily("kairos_relay_dht_replies", "DHT queries answered", value=relay.dht_replies)
        drops = CounterMetricFamily("kairos_relay_drops", "Dropped frames and connections", labels=["reason"])
        for reason in sorted({*RelayDrop, *relay.drops}):
            drops.add_metric([reason], relay.drops[reason])
        yield drops


@contextmanager
def serving_metrics(relay: Relay, address: Address) -> Iterator[None]:
    """Serve the metrics for the duration of the context. Raises NetworkError if it cannot listen on the address."""
    registry = CollectorRegistry()
    registry.register(RelayCollector(relay))
    ProcessCollector(registry=registry)
    PlatformCollector(registry=registry)
    try:
        server, thread = start_http_server(address.port, address.host, registry)
    except OSError as error:
        raise NetworkError(
            f"cannot serve metrics on {address}: {error.strerror}. Change the address with --metrics, or disable them: "
            "--metrics off"
        ) from None
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
