"""Deploys the manifest files in a fake k3s server's `server/manifests` directory.

k3s calls each file an AddOn. An AddOn owns the Kubernetes objects that it defines.

As in k3s, deleting a file keeps its objects, while removing an object from a file deletes it. A server reads only its
own files: all of them at startup, and later those with a new modification time whose content differs from the AddOn's
last deployment. So an old file on one server deletes the newer objects, and restores those that another has deleted.

The API serves the objects that hold data, such as claims, and a namespace is deleted with all that is in it. The other
objects are only names, because no controller would run them.

Source: k3s-io/k3s, pkg/deploy/controller.go; docs.k3s.io, installation/packaged-components.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

from kairos_core.version import version_numbers
from kairos_testing.k3s import running_version
from kairos_testing.k3s.api import ErrorAnswer
from kairos_testing.k3s.log import log
from kairos_testing.k3s.objects import apply_object, delete_object
from kairos_testing.k3s.pair import write_private
from kairos_testing.k3s.store import Store

DEPLOY_INTERVAL = 0.3
"""Seconds between scans of the manifests. k3s uses 15."""

_SUFFIXES = frozenset((".yaml", ".yml", ".json"))
_SERVED = {
    "ConfigMap": "configmaps",
    "Namespace": "namespaces",
    "PersistentVolume": "persistentvolumes",
    "PersistentVolumeClaim": "persistentvolumeclaims",
    "Secret": "secrets",
}
_CHARTS = {"traefik": "40.1.4+up40.1.0", "traefik-crd": "40.1.4+up40.1.0"}
_CHARTS_SINCE_1_37 = {"gateway-api-crd": "1.7.1", "traefik": "42.4.101+up42.4.1", "traefik-crd": "41.6.101+up42.4.1"}

_ROLE_BINDINGS = """\
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: kube-apiserver-kubelet-admin}
"""
_HELM_CHART = """\
---
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {{name: {name}, namespace: kube-system}}
spec: {{chart: "https://%{{KUBERNETES_API}}%/static/charts/{name}-{version}.tgz"}}
"""


def _charts() -> dict[str, str]:
    return _CHARTS_SINCE_1_37 if version_numbers(running_version()) >= (1, 37) else _CHARTS


def write_charts(static: Path) -> None:
    """Write k3s' own charts, as empty files, into `server/static`. Other files there stay (pkg/static/stage.go)."""
    static.mkdir(mode=0o700, exist_ok=True)
    (static / "charts").mkdir(mode=0o700, exist_ok=True)
    for name, version in _charts().items():
        file = static / f"charts/{name}-{version}.tgz"
        log("info", f"Writing static file: {file}")
        file.touch(mode=0o600)


def write_manifests(directory: Path, disabled: Collection[str]) -> None:
    """Write some of k3s' own manifests. Those of another version stay (pkg/deploy/stage.go)."""
    charts = {name: _HELM_CHART.format(name=name, version=version) for name, version in _charts().items()}
    manifests = {"rolebindings": _ROLE_BINDINGS, "traefik": charts.pop("traefik-crd") + charts.pop("traefik"), **charts}
    directory.mkdir(mode=0o700, exist_ok=True)
    for name, text in sorted(manifests.items()):
        if name not in disabled:
            log("info", f"Writing manifest: {directory / name}.yaml")
            write_private(directory / f"{name}.yaml", text)


class Deployer:
    """Deploys the manifests of one server. It deletes the `disabled` ones, with their objects."""

    def __init__(self, store: Store, directory: Path, disabled: Collection[str] = ()) -> None:
        self._disabled = disabled
        self._store = store
        self._directory = directory
        self._seen: dict[Path, int] = {}
        self._is_first = True

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(DEPLOY_INTERVAL):
            self.look()

    def look(self) -> None:
        """Deploy the manifest files that have changed. The first call deploys all of them."""
        for file in sorted(self._directory.rglob("*")):
            if file.suffix.lower() not in _SUFFIXES or file.name.startswith("."):
                continue
            try:
                self._deploy(file)
            except (OSError, yaml.YAMLError, ErrorAnswer) as error:
                log("error", f"Failed to process config: failed to process {file}: {error}")
        self._is_first = False

    def _deploy(self, file: Path) -> None:
        addon = file.name.partition(".")[0]
        parents = map(str, file.relative_to(self._directory).parents)
        if any(each in self._disabled for each in (file.stem, *parents)):
            self._replace_objects(addon, "", {})
            file.unlink()
            return
        changed = file.stat().st_mtime_ns
        if self._seen.get(file) == changed or file.with_name(f"{file.name}.skip").exists():
            return
        content = file.read_bytes()
        checksum = hashlib.sha256(content).hexdigest()
        if self._is_first or self._store.checksum(addon) != checksum:
            self._replace_objects(addon, checksum, dict(_objects(content)))
        self._seen[file] = changed

    def _replace_objects(self, addon: str, checksum: str, objects: Mapping[str, Any]) -> None:
        """Apply the objects, and delete the other ones that the AddOn owns. Raises ErrorAnswer."""
        for name in self._store.objects(addon):
            if name not in objects and (key := _key_in_api(name)):
                delete_object(self._store, key, owner=addon)
        for name, body in objects.items():
            if key := _key_in_api(name):
                apply_object(self._store, key, body, owner=addon)
        self._store.deploy(addon, checksum, tuple(objects))


def _objects(content: bytes) -> Iterator[tuple[str, Any]]:
    """Yield the objects of a manifest, each with its KIND/NAMESPACE/NAME."""
    for document in yaml.safe_load_all(content):
        if isinstance(document, dict):
            for item in document.get("items", [document]):
                metadata = item.get("metadata") or {}
                yield f"{item.get('kind')}/{metadata.get('namespace', '')}/{metadata.get('name', '')}", item


def _key_in_api(name: str) -> str:
    """Return RESOURCE/NAMESPACE/NAME, or "" for an object that is only a name."""
    kind, namespace, name = name.split("/", 2)
    if kind not in _SERVED:
        return ""
    is_cluster_wide = kind in ("Namespace", "PersistentVolume")
    return f"{_SERVED[kind]}/{'' if is_cluster_wide else namespace or 'default'}/{name}"
