"""`k3s agent`: joins a server, sends a heartbeat every second, and fails over to another server."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from kairos_testing.k3s import version_with_commit
from kairos_testing.k3s.access import Access, JoinRefusal, Unauthorized, Unreachable
from kairos_testing.k3s.containerd import write_containerd_config
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.flannel import Flannel
from kairos_testing.k3s.identity import KubeletIdentity
from kairos_testing.k3s.log import Fatal, log, log_kubelet_start
from kairos_testing.k3s.network import FROM_SERVER, check_network, write_flannel_settings
from kairos_testing.k3s.node import (
    Places,
    heartbeat_of,
    serve_kubelet_health,
    serve_registry,
    wait_for_start_time,
)
from kairos_testing.k3s.pair import Pair
from kairos_testing.k3s.requirements import check_cgroups
from kairos_testing.k3s.store import Heartbeat

BEAT = 1.0
"""Seconds between heartbeats, and between join attempts."""

MAX_PAUSE = 10.0
"""Seconds between two heartbeats of a real kubelet. The fake slows down to this when the server answers slowly."""


def _pause(began: float) -> float:
    return min(MAX_PAUSE, max(BEAT, 10 * (time.monotonic() - began)))


def run_agent(options: Options, environment: Mapping[str, str], stop: threading.Event) -> None:
    """Run the fake k3s agent until `stop` is set. Raises Fatal."""
    token = join_token(options)
    if not token:
        raise Fatal("Error: --token is required")
    server = options.value("server")
    if not server:
        raise Fatal("Error: --server is required")
    log("info", f"Starting k3s agent {version_with_commit()}")
    places = Places.of(options, environment)
    heartbeat = heartbeat_of(options, places, ())
    wait_for_start_time(places, stop)

    def configure(access: Access) -> Heartbeat:
        settings = json.loads(access.ask("GET", "/v1-k3s/config"))
        options.adopt({name: settings[name] for name in FROM_SERVER if name in settings})
        check_network(options)
        return heartbeat_of(options, places, ())

    access = join(server, token, heartbeat, stop, configure)
    if access is None or access.client is None:
        return
    heartbeat = heartbeat_of(options, places, ())  # the cluster's ranges decide which address is first
    write_containerd_config(options, places)
    write_flannel_settings(options, places.data)
    check_cgroups(options, places.root)
    serve_registry(heartbeat.ip, access.registry_ports)
    identity = KubeletIdentity(places.data)
    identity.save(access.url, access.authority, access.client)
    log_kubelet_start(heartbeat.name)
    serve_kubelet_health(options)
    log("info", f"Annotations and labels have been set successfully on node: {heartbeat.name}")
    if environment.get("NOTIFY_SOCKET"):
        log("info", "k3s agent is up and running")
    flannel = Flannel.asked_for(options, environment, places.root, heartbeat.ip)
    if flannel is not None:
        flannel.start()
    keep_alive(access, heartbeat, stop, identity.move, flannel.follow if flannel is not None else lambda nodes: None)


def join_token(options: Options) -> str:
    """Return the join token, which is given either directly or in a file."""
    file = options.value("token-file")
    return Path(file).read_text().strip() if file else options.value("token")


def join(
    server: str,
    token: str,
    heartbeat: Heartbeat,
    stop: threading.Event,
    configure: Callable[[Access], Heartbeat] | None = None,
) -> Access | None:
    """Retry until the server admits this node. As in k3s, an agent with a wrong token logs errors forever.

    `configure` fetches the settings of the server that responds, and returns the heartbeat that follows from them.
    """
    while not stop.is_set():
        began = time.monotonic()
        try:
            access = Access.validated(server, token, "node")
        except (JoinRefusal, Unreachable) as error:
            log("error", f"Failed to validate connection to cluster at {server}: {error}")
        else:
            try:
                answer = _beat(access, configure(access) if configure else heartbeat, is_first=True)
                # From here on k3s uses the kubelet's certificate, and not the token, which may be rotated meanwhile.
                access = access.certified("kubelet", answer["certificate"])
                access.client = Pair(**answer["kubelet"])
                access.registry_ports = tuple(answer.get("registry", ()))
                return access
            except (JoinRefusal, Unreachable) as error:
                asking = "failed to retrieve configuration from server: " if isinstance(error, Unauthorized) else ""
                log("info", f"Waiting to retrieve agent configuration; server is not ready: {asking}{error}")
        stop.wait(_pause(began))
    return None


def _beat(access: Access, heartbeat: Heartbeat, *, is_first: bool = False) -> dict[str, Any]:
    """Send a heartbeat to the server, and return the server's reply.

    The reply has all server addresses, and a password that the fake k3s uses in place of a client certificate.

    The first heartbeat of a process registers the node.
    """
    body = {"ip": heartbeat.ip, "labels": heartbeat.labels, "taints": heartbeat.taints, "first": is_first}
    headers = {"k3s-Node-Name": heartbeat.name, "k3s-Node-Password": heartbeat.password}
    answer: dict[str, Any] = json.loads(access.ask("POST", "/v1-k3s/node", body, headers))
    return answer


def keep_alive(
    access: Access,
    heartbeat: Heartbeat,
    stop: threading.Event,
    moved: Callable[[str], None] = lambda url: None,
    heard: Callable[[list[str]], None] = lambda nodes: None,
) -> None:
    """Until `stop` is set, send a heartbeat every second to the server that answered last.

    `moved` is called with the URL of a new server, for the kubelet's kubeconfig; in k3s that names a load balancer.
    `heard` is called with the addresses of all nodes.
    """
    known = [access.url]
    failing = False
    access.is_frequent = True
    pause = BEAT
    while not stop.wait(pause):
        for url in list(known):
            began = time.monotonic()
            try:
                answer = _beat(access.at(url), heartbeat)
            except (JoinRefusal, Unreachable) as error:
                if not failing:
                    log("error", f"Remote server {url} is unavailable: {error}")
                continue
            # Prefer the server that responded, and always keep the one from the command line as a fallback.
            if url != known[0]:
                moved(url)
            known = list(dict.fromkeys([url, *answer["servers"], access.url]))
            heard(answer["nodes"])
            failing = False
            break
        else:
            failing = True
        pause = _pause(began)
