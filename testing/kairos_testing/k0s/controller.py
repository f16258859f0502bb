"""`k0s controller`: starts a cluster or joins one with a token, and serves it with the fake k3s."""

from __future__ import annotations

import json
import re
import shutil
import threading
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

from kairos_core.version import version_numbers
from kairos_testing.database_files import write_database
from kairos_testing.k0s import VERSION
from kairos_testing.k0s.flags import K0sOptions
from kairos_testing.k0s.kubelet import profile_data, save_kubelet_config, save_profile, share_node_password
from kairos_testing.k0s.places import K0sPlaces, Refused, read_config
from kairos_testing.k0s.tokens import K0sToken, open_token
from kairos_testing.k3s import objects
from kairos_testing.k3s.access import Access, JoinRefusal, Unreachable
from kairos_testing.k3s.api import Api
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.identity import issue_identity
from kairos_testing.k3s.log import Fatal, log
from kairos_testing.k3s.pair import write_private
from kairos_testing.k3s.server import Server

LOAD_BALANCED = "worker-config-default-" + "".join(re.findall(r"v(\d+\.\d+)", VERSION)[:1])
"""The ConfigMap in kube-system with the worker profile. The fake has it only if workers have a load balancer."""

NO_CREDENTIALS = "the server has asked for the client to provide credentials"
UNKNOWN_AUTHORITY = "tls: failed to verify certificate: x509: certificate signed by unknown authority"

_ETCD = "etcd/member/snap/db"
_ETCD_VERSION = "3.6.0" if version_numbers(VERSION) >= (1, 34) else "3.5.0"


class _Controller(Server):
    """The fake k0s controller, which is built on the fake k3s server.

    Unlike k3s, it writes k0s's files, and keeps an etcd member when that member's node is deleted.
    """

    HAS_ADD_ONS = False
    MEMBERS_ARE_NODES = False
    HAS_PASSWORD_FILE = False
    HAS_LOG_OF_K3S = False
    HAS_ETCD_PORT = False
    KEEPS_CERTIFICATES = False

    def __init__(self, options: Options, places: K0sPlaces, network: dict[str, Any] | None = None) -> None:
        super().__init__(options, {"KAIROS_STAND_IN_ROOT": str(places.inside)})
        self._front = places
        self._network = network or {}

    def _write_credentials(self) -> None:
        super()._write_credentials()
        front = self._front
        authority = (self._tls / "server-ca.crt").read_text()
        for name in ("ca.key", "ca.crt"):
            write_private(front.pki / name, (self._tls / f"server-{name}").read_text())
        if self._kind == "etcd":
            write_database(front.data / _ETCD, "", "{}", etcd=_ETCD_VERSION)
        was_balanced = is_load_balanced(self._store.copy())
        is_balanced = bool(self._network.get("nodeLocalLoadBalancing", {}).get("enabled"))
        if is_balanced and not was_balanced:
            path = "/api/v1/namespaces/kube-system/configmaps"
            profile = {"metadata": {"name": LOAD_BALANCED}, "data": profile_data(is_balanced=True)}
            objects.answer(self._store, "POST", path, profile)
        if not self._options.is_set("disable-agent"):
            # Like k0s, a controller that has run before reads its profile before it has changed it.
            has_run = (front.data / "kubelet.conf").exists()
            save_profile(front, is_balanced=was_balanced if has_run else is_balanced)
            client = issue_identity(self._store.client_authority(), self._me.name)
            for file in (front.data / "kubelet.conf", front.run / "kubelet-direct.conf"):
                save_kubelet_config(front, file, f"https://{self._loopback}:{self._port}", authority, client)
        kubeconfig = (front.inside / "admin.yaml").read_text().replace("https://127.0.0.1:", "https://localhost:")
        write_private(front.pki / "admin.conf", kubeconfig)

    def _be_node(self, api: Api, stop: threading.Event) -> None:
        api.has_custom_cni = self._network.get("provider") == "custom"
        nodes = api.nodes
        api.nodes = lambda: _with_pod_networks(nodes(), self._network)  # type: ignore[method-assign]
        super()._be_node(api, stop)


def _with_pod_networks(nodes: dict[str, Any], network: dict[str, Any]) -> dict[str, Any]:
    """Add a /24 pod subnet to each node in a node list, based on the last byte of the node's address."""
    pods = ip_network(network.get("podCIDR", "10.244.0.0/16"))
    for node in nodes["items"]:
        number = ip_address(node["status"]["addresses"][0]["address"]).packed[-1]
        node["spec"]["podCIDRs"] = [f"{pods.network_address + (number << 8) % pods.num_addresses}/24"]
    return nodes


def run_controller(options: K0sOptions, stop: threading.Event) -> None:
    """Run the fake k0s controller until `stop` is set. Raises Refused."""
    places = K0sPlaces.of(options)
    spec = read_config(places, options)
    has_etcd = spec.get("storage", {}).get("type", "etcd") == "etcd"
    argv = _arguments(options, places, spec)
    has_joined = (places.data / (_ETCD if has_etcd else "pki/ca.key")).exists()
    if has_etcd and not has_joined:
        shutil.rmtree(places.inside, ignore_errors=True)
    share_node_password(places)
    text = "" if has_joined else token_text(options, places)
    if text:
        try:
            token = open_token(text, "controller")
        except Refused as error:
            raise Refused(f"failed to join controller: failed to create join client: {error}") from None
        if not _may_join(token, options.kubelet("hostname-override") if has_etcd else "", stop):
            return
        argv += [f"--server={token.server}", f"--token={token.secret}"]
    elif has_etcd:
        argv.append("--cluster-init")
    try:
        _Controller(Options("server", argv, {}), places, spec.get("network")).run(stop)
    except Fatal as error:
        raise Refused(str(error)) from None


def _may_join(token: K0sToken, member: str, stop: threading.Event) -> bool:
    """Wait while etcd already has a member of this name, as k0s does. Return False if stopped. Raises Refused."""
    log("info", f"Joining existing cluster via {token.server}")
    while not stop.is_set():
        try:
            state = cluster_state(token)
        except (Refused, Unreachable) as error:
            failure = f"failed to join existing cluster via {token.server}: {error}"
            raise Refused(f"failed to join controller: {failure}") from None
        if "url" not in state["members"].get(member, {}):
            return True
        stop.wait(0.3)
    return False


def cluster_state(token: K0sToken) -> dict[str, Any]:
    """Return the state of the cluster that a join token belongs to. Raises Refused (invalid token) or Unreachable."""
    try:
        access = Access.validated(token.server, token.secret, "server")
        state: dict[str, Any] = json.loads(access.ask("GET", "/v1-k3s/state"))
    except JoinRefusal as error:
        raise Refused(UNKNOWN_AUTHORITY if "CA hash does not match" in str(error) else str(error)) from None
    if not token.is_valid(state):
        raise Refused(NO_CREDENTIALS)
    return state


def is_load_balanced(state: dict[str, Any]) -> bool:
    """Return whether the workers of a cluster have node-local load balancing."""
    return f"configmaps/kube-system/{LOAD_BALANCED}" in state["records"]


def token_text(options: K0sOptions, places: K0sPlaces) -> str:
    """Return the join token from an argument or file, or "". Like k0s 1.34, ignore the environment. Raises Refused."""
    file = options.value("token-file")
    if file and options.words:
        raise Refused("you can only pass one token argument either as a CLI argument or as a flag")
    if not file:
        return options.words[0] if options.words else ""
    path: Path = places.path(file)
    if not path.exists():
        raise Refused(f'token file "{path}" not found: obtain a new token via "k0s token create ..."')
    return path.read_text().strip()


def inner_arguments(options: K0sOptions) -> list[str]:
    """Translate the node's options into arguments for the fake k3s."""
    named = {"node-name": options.kubelet("hostname-override"), "node-ip": options.kubelet("node-ip")}
    found = [f"--{name}={value}" for name, value in named.items() if value]
    found += [f"--node-label={label}" for label in options.given.get("labels", [])]
    return [*found, f"--kubelet-arg=healthz-port={options.kubelet('healthz-port', '10248')}"]


def _arguments(options: K0sOptions, places: K0sPlaces, spec: dict[str, Any]) -> list[str]:
    api = spec.get("api", {})
    storage = spec.get("storage", {})
    argv = [f"--data-dir={places.inside}", f"--write-kubeconfig={places.inside}/admin.yaml", *inner_arguments(options)]
    argv += [f"--https-listen-port={api.get('port', 6443)}"]
    argv += [f"--tls-san={name}" for name in (*api.get("sans", ()), api.get("address")) if name]
    if api.get("onlyBindToAddress"):
        argv.append(f"--bind-address={api['address']}")
    if storage.get("type") == "kine":
        argv.append(f"--datastore-endpoint={storage.get('kine', {}).get('dataSource', '')}")
        argv.append("--token=kine")  # unlike k3s, k0s does not lock its database with a token
    if not (options.is_on("enable-worker") or options.is_on("single")):
        argv.append("--disable-agent")
    return argv
