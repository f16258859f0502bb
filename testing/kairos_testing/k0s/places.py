"""The fake k0s's paths, and its k0s.yaml parser, which validates the supported keys as strictly as k0s."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kairos_testing.k0s.flags import K0sOptions

# The valid keys below each key that is checked. Source: pkg/apis/k0s/v1beta1 of k0sproject/k0s.
_KNOWN = {
    "": {"apiVersion", "kind", "metadata", "spec", "status"},
    "spec": {
        *("api", "controllerManager", "extensions", "featureGates", "images", "installConfig", "konnectivity"),
        *("metricsServer", "network", "scheduler", "storage", "telemetry", "workerProfiles"),
    },
    "spec.api": {
        *(
            "address",
            "ca",
            "externalAddress",
            "extraArgs",
            "k0sApiPort",
            "onlyBindToAddress",
            "port",
            "rawArgs",
            "sans",
        ),
    },
    "spec.storage": {"etcd", "kine", "type"},
    "spec.storage.etcd": {"ca", "externalCluster", "extraArgs", "peerAddress", "rawArgs"},
    "spec.storage.kine": {"dataSource"},
    "spec.network": {
        *("calico", "clusterDomain", "controlPlaneLoadBalancing", "dualStack", "kubeProxy", "kuberouter"),
        *("nodeLocalLoadBalancing", "podCIDR", "primaryAddressFamily", "provider", "serviceCIDR"),
    },
    "spec.network.kuberouter": {
        *("autoMTU", "extraArgs", "hairpin", "hairpinMode", "ipMasq", "metricsPort", "mtu", "peerRouterASNs"),
        *("patches", "peerRouterIPs", "rawArgs"),
    },
    "spec.network.nodeLocalLoadBalancing": {"enabled", "envoyProxy", "traefik", "type"},
}


class Refused(Exception):
    """A fatal k0s error. Its message is printed after "Error: "."""


@dataclass(frozen=True, slots=True)
class K0sPlaces:
    """The k0s paths under the fake's root directory."""

    root: Path
    data: Path

    @classmethod
    def of(cls, options: K0sOptions) -> K0sPlaces:
        root = Path(os.environ.get("KAIROS_STAND_IN_ROOT") or "/")
        return cls(root, cls.rooted(root, options.value("data-dir", "/var/lib/k0s")))

    @staticmethod
    def rooted(root: Path, path: str) -> Path:
        """Prefix a k0s path with the fake's root directory. Other paths are returned unchanged."""
        return root / path.lstrip("/") if path.startswith(("/etc/k0s", "/var/lib/k0s")) else Path(path)

    def path(self, path: str) -> Path:
        """Prefix a k0s path with the fake's root directory."""
        return self.rooted(self.root, path)

    @property
    def pki(self) -> Path:
        return self.data / "pki"

    @property
    def run(self) -> Path:
        return self.root / "run/k0s"

    @property
    def inside(self) -> Path:
        """The data directory of the fake k3s that the fake k0s runs internally."""
        return self.data / "run/stand-in"


def read_config(places: K0sPlaces, options: K0sOptions) -> dict[str, Any]:
    """Return the `spec` of k0s.yaml, or an empty one if there is no file. Raises Refused if the file is invalid."""
    import yaml

    path = places.path(options.value("config", "/etc/k0s/k0s.yaml"))
    if not path.exists():
        if "config" in options.given:
            raise Refused(f"failed to load node config: open {path}: no such file or directory")
        return {}
    document = yaml.safe_load(path.read_text()) or {}
    _check(document, "")
    if document.get("kind", "ClusterConfig") != "ClusterConfig":
        raise Refused(f"failed to load node config: unknown kind {document['kind']}")
    spec: dict[str, Any] = document.get("spec") or {}
    kind = spec.get("storage", {}).get("type", "etcd")
    if kind not in ("etcd", "kine"):
        raise Refused(f'invalid node config: spec: storage: type: Unsupported value: "{kind}"')
    network = spec.get("network", {})
    if network.get("provider", "kuberouter") not in ("kuberouter", "calico", "custom"):
        raise Refused(f'invalid node config: spec: network: provider: Unsupported value: "{network["provider"]}"')
    if network.get("nodeLocalLoadBalancing", {}).get("enabled") and spec.get("api", {}).get("externalAddress"):
        raise Refused(
            "invalid node config: network: nodeLocalLoadBalancing.enabled: cannot be used with externalAddress"
        )
    return spec


def _check(document: Mapping[str, Any], path: str) -> None:
    for key, value in document.items():
        if key not in _KNOWN[path]:
            reason = f'while decoding JSON: json: unknown field "{key}"'
            raise Refused(f"failed to load node config: error unmarshaling JSON: {reason}")
        below = f"{path}.{key}".lstrip(".")
        if isinstance(value, Mapping) and below in _KNOWN:
            _check(value, below)
