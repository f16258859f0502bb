"""Watches a cluster through the master's own API server and certificate, so that it depends on no tool."""

from __future__ import annotations

import asyncio
import base64
import http.client
import json
import ssl
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import yaml

from kairos_testing.lab import LabError, Machine
from racing.machines import Trial

Object = dict[str, Any]

POLL = 0.3
BUSYBOX = "rancher/mirrored-library-busybox:1.37.0"
ADD_ONS = {"coredns", "local-path-provisioner", "metrics-server", "traefik"}

_KUBECONFIG = "/etc/rancher/k3s/k3s.yaml"
_PROBE = """\
mkdir /www; echo ok >/www/index.html; trap exit TERM; httpd -p 8080 -h /www; echo STARTED
ask() {
    ip=$(timeout 1 nslookup -type=a web.default.svc.cluster.local | sed -n '3,$s/^Address: //p')
    [ -n "$ip" ] && timeout 1 wget -qO- http://$ip:8080/
}
until [ -n "$(ask 2>/dev/null)" ]; do sleep 0.25; done
echo REACHED; sleep 86400 & wait
"""
_LABELS = {"app": "web"}
_CONTAINER = {
    "name": "web",
    "image": BUSYBOX,
    "command": ["sh", "-c", _PROBE],
    "resources": {"requests": {"cpu": "100m"}},
}
_POD = {"metadata": {"labels": _LABELS}, "spec": {"containers": [_CONTAINER], "terminationGracePeriodSeconds": 1}}
_OBJECTS = {
    "/api/v1/namespaces/default/services": {"selector": _LABELS, "ports": [{"port": 8080}]},
    "/apis/apps/v1/namespaces/default/daemonsets": {"selector": {"matchLabels": _LABELS}, "template": _POD},
}


class Judge:
    """Its methods wait without a limit."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial
        self._connection: http.client.HTTPSConnection | None = None
        self._turn = asyncio.Lock()

    @property
    def master(self) -> Machine:
        """Raises LookupError before k3s has started."""
        return [each for each in self._trial.nodes if each.path(_KUBECONFIG).exists()][0]  # noqa: RUF015

    async def create_probes(self) -> None:
        """Create a Service, and a pod on each node that looks it up and requests it."""
        await self._until("/api/v1/namespaces/default/serviceaccounts/default", bool)
        for path, spec in _OBJECTS.items():
            while not await self._ask(path, {"metadata": {"name": "web"}, "spec": spec}):  # noqa: ASYNC110
                await asyncio.sleep(POLL)

    async def until_probes_print(self, word: str) -> None:
        """Wait until the pod on each node has printed STARTED or REACHED."""

        async def watch(machine: Machine) -> None:
            logs = machine.path("/var/log/pods")
            while not any(word in each.read_text() for each in logs.glob("default_web-*/web/*.log")):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            self._trial.note(f"{machine.name}: {word}")

        await asyncio.gather(*map(watch, self._trial.nodes))

    async def until_add_ons_run(self) -> None:
        def are_ready(found: Object) -> bool:
            ready = {each["metadata"]["name"] for each in found["items"] if each["status"].get("readyReplicas")}
            return ready >= ADD_ONS

        await self._until("/apis/apps/v1/namespaces/kube-system/deployments", are_ready)

    async def until_node_has(self, machine: Machine, is_wanted: Callable[[Object], bool]) -> None:
        """Wait until a machine's Node is Ready, and its status passes a test."""

        def is_done(node: Object) -> bool:
            conditions = {each["type"]: each["status"] for each in node["status"].get("conditions", ())}
            return conditions.get("Ready") == "True" and is_wanted(node["status"])

        await self._until(f"/api/v1/nodes/{machine.name}", is_done)

    async def _until(self, path: str, is_wanted: Callable[[Object], bool]) -> None:
        while not ((found := await self._ask(path)) and is_wanted(found)):  # noqa: ASYNC110
            await asyncio.sleep(POLL)

    async def _ask(self, path: str, body: Object | None = None) -> Object | None:
        """Get an object, or post one. Return None after any failure."""
        async with self._turn:
            try:
                self._connection = self._connection or await self._connect()
                return await asyncio.to_thread(_request, self._connection, path, body)
            except OSError, LabError, ValueError, TypeError, LookupError, http.client.HTTPException, yaml.YAMLError:
                self._connection = None
                return None

    async def _connect(self) -> http.client.HTTPSConnection:
        config = yaml.safe_load(self.master.path(_KUBECONFIG).read_text())
        cluster = config["clusters"][0]["cluster"]
        user = config["users"][0]["user"]
        pem = self._trial.site.lab.directory / "judge.pem"
        pem.write_bytes(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
        context = ssl.create_default_context(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
        context.load_cert_chain(pem)
        url = urlsplit(cluster["server"])
        connection = http.client.HTTPSConnection(url.hostname, url.port, context=context, timeout=3)
        connection.auto_open = 0  # it would connect outside of the machine
        await self.master.call(connection.connect)
        return connection


def _request(connection: http.client.HTTPSConnection, path: str, body: Object | None) -> Object | None:
    connection.request("POST" if body else "GET", path, body and json.dumps(body), {"Content-Type": "application/json"})
    answer = connection.getresponse()
    text = answer.read()
    return json.loads(text) if answer.status < 300 or answer.status == http.client.CONFLICT else None
