"""Deploys the manifest files in a fake k3s server's `server/manifests` directory.

k3s calls each file an AddOn. An AddOn owns the Kubernetes objects that it defines.

As in k3s, deleting a file keeps its objects, while removing an object from a file deletes it. A server reads only its
own files: all of them at startup, and later those with a new modification time whose content differs from the AddOn's
last deployment. So an old file on one server restores objects that another has deleted. Objects are only names here;
`.skip` files and subdirectories are not supported.

Source: k3s-io/k3s, pkg/deploy/controller.go; docs.k3s.io, installation/packaged-components.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Collection, Iterator
from pathlib import Path

import yaml

from kairos_core.version import version_numbers
from kairos_testing.k3s import running_version
from kairos_testing.k3s.log import log
from kairos_testing.k3s.pair import write_private
from kairos_testing.k3s.store import Store

DEPLOY_INTERVAL = 0.3
"""Seconds between scans of the manifests. k3s uses 15."""

_SUFFIXES = frozenset((".yaml", ".yml", ".json"))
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
        files = sorted(self._directory.iterdir()) if self._directory.is_dir() else []
        for file in files:
            if file.suffix not in _SUFFIXES or file.name.startswith("."):
                continue
            try:
                self._deploy(file)
            except (OSError, yaml.YAMLError) as error:
                log("error", f"Failed to process config: failed to process {file}: {error}")
        self._is_first = False

    def _deploy(self, file: Path) -> None:
        name = file.name.partition(".")[0]
        if file.stem in self._disabled:
            self._store.deploy(name, "", ())
            file.unlink()
            return
        changed = file.stat().st_mtime_ns
        if self._seen.get(file) == changed:
            return
        content = file.read_bytes()
        checksum = hashlib.sha256(content).hexdigest()
        if self._is_first or self._store.checksum(name) != checksum:
            self._store.deploy(name, checksum, tuple(_objects(content)))
        self._seen[file] = changed


def _objects(content: bytes) -> Iterator[str]:
    """Yield the objects of a manifest as KIND/NAMESPACE/NAME."""
    for document in yaml.safe_load_all(content):
        if isinstance(document, dict):
            metadata = document.get("metadata") or {}
            yield "/".join(
                str(part) for part in (document.get("kind"), metadata.get("namespace", ""), metadata.get("name", ""))
            )
