"""A fake kubectl for tests, with get, create, label, annotate, patch, drain and delete. It rejects unknown flags.

No pods run, so drain simulates some: each node has one of a DaemonSet, one with an emptyDir and an unmanaged one.
`get pods --all-namespaces --field-selector spec.nodeName=NODE` lists them too.
A node with the label `stand-in/budget=NAME` has a further pod NAME, whose disruption budget forbids its eviction. On a
node that is not ready no pod ever terminates. Steps that kubectl would retry until its timeout fail immediately.

Source: kubernetes.io, reference/kubectl/generated; k8s.io/kubectl, pkg/drain/filters.go and pkg/cmd/drain/drain.go.
"""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import yaml

from kairos_core.kubernetes.objects import KINDS, path_of
from kairos_testing.k3s import running_version
from kairos_testing.k3s.kubeconfig import Administrator

BUDGET = "stand-in/budget"
"""The label of a node with a pod that a budget protects from eviction; its value is the pod's name."""

NODES = ("node", "nodes", "no")

_OBJECTS = {word: kind for kind, (_, plural) in KINDS.items() if kind != "Node" for word in (kind.lower(), plural)}
_OBJECTS |= {"pv": "PersistentVolume", "pvc": "PersistentVolumeClaim"}
_LISTS = {
    "deployments": "apps/v1/Deployment",
    "persistentvolumes": "PersistentVolume",
    "poddisruptionbudgets": "policy/v1/PodDisruptionBudget",
    "pods": "Pod",
}
_SHORT = {"o": "output", "n": "namespace", "f": "filename"}
_EVERYWHERE = {"namespace": "value", "kubeconfig": "value", "request-timeout": "time"}
_FLAGS = {
    "get": {
        **dict.fromkeys(("output", "raw", "selector", "field-selector"), "value"),
        **dict.fromkeys(("ignore-not-found", "all-namespaces"), "switch"),
    },
    "version": {"client": "switch"},
    "patch": {"type": "value", "patch": "value"},
    "create": {"filename": "value"},
    "delete": {"ignore-not-found": "switch", "wait": "switch", "timeout": "time", "now": "switch"},
    "drain": {
        **dict.fromkeys(("ignore-daemonsets", "delete-emptydir-data", "force", "disable-eviction"), "switch"),
        **dict.fromkeys(("grace-period", "skip-wait-for-delete-timeout"), "number"),
        "timeout": "time",
        "pod-selector": "value",
    },
}
_KINDS = {"value": r"(?s).*", "switch": "true|false", "time": r"(\d+(ms|s|m|h))+|0", "number": r"-?\d+"}


class KubectlError(Exception):
    """An error of kubectl, with its text on standard error; the exit code is 1."""


@dataclass
class _Line:
    """A parsed command line: the positional arguments, and the flags by name."""

    words: list[str] = field(default_factory=list)
    flags: dict[str, str] = field(default_factory=dict)

    def is_on(self, name: str) -> bool:
        return self.flags.get(name) == "true"

    def namespace_of(self, kind: str) -> str:
        return "" if kind in ("Namespace", "PersistentVolume") else self.flags.get("namespace", "default")


def kubectl(argv: Sequence[str], default: Path, *, others: Sequence[str] = ()) -> int:
    """Run a kubectl command and return its exit code. `others` lists extra resource kinds, which are always empty."""
    try:
        line = parse(argv)
        if line.words == ["version"] and line.is_on("client"):
            print(f"Client Version: {running_version()}")
            return 0
        file = Path(line.flags.get("kubeconfig") or os.environ.get("KUBECONFIG") or default)
        _run(line, Cluster(Administrator.read(file)), others)
    except KubectlError as error:
        print(error, file=sys.stderr)
        return 1
    except OSError as error:
        print(f"Unable to connect to the server: {error}", file=sys.stderr)
        return 1
    return 0


def parse(argv: Sequence[str]) -> _Line:
    """Read a command line as spf13/pflag does. Raises KubectlError."""
    line = _Line()
    rest = list(argv)
    while rest:
        word = rest.pop(0)
        if not word.startswith("-"):
            line.words.append(word)
            continue
        if word == "--":
            line.words += rest
            break
        word = re.sub("^-([onf])=?", lambda short: f"--{_SHORT[short[1]]}=", word)
        name, equals, value = word.lstrip("-").partition("=")
        known = _EVERYWHERE | _FLAGS.get((line.words or [""])[0], {})
        if name not in known:
            raise KubectlError(f"error: unknown flag: --{name}\nSee 'kubectl --help' for usage.")
        if not value and known[name] != "switch" and rest:
            value = rest.pop(0)
        value = value if equals or known[name] != "switch" else "true"
        if not re.fullmatch(_KINDS[known[name]], value):
            raise KubectlError(f'error: invalid argument "{value}" for "--{name}" flag')
        line.flags[name] = value
    return line


class Cluster:
    """An admin client of the API server."""

    def __init__(self, administrator: Administrator) -> None:
        self._administrator = administrator

    def ask(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> str:
        """Send a request to the API server, and return the response text. Raises KubectlError or OSError."""
        status, text = self._administrator.ask(method, path, body)
        if status == 404 and path.startswith("/api/v1/nodes/"):
            raise KubectlError(f'Error from server (NotFound): nodes "{path.rpartition("/")[2]}" not found')
        if status == 404:
            raise KubectlError(f"Error from server (NotFound): {text.strip()} ({method} {path}: {status})")
        if status >= 400:
            raise KubectlError(f"Error from server: {text.strip()} ({method} {path}: {status})")
        return text

    def node(self, name: str) -> dict[str, Any]:
        """Return a node. Raises KubectlError, or OSError."""
        found: dict[str, Any] = json.loads(self.ask("GET", f"/api/v1/nodes/{name}"))
        return found


def _run(line: _Line, cluster: Cluster, others: Sequence[str]) -> None:  # noqa: PLR0912 - one case for each command
    match line.words:
        case ["get"] if "raw" in line.flags:
            print(cluster.ask("GET", line.flags["raw"]))
        case ["get", kind] if kind in NODES:
            nodes = json.loads(cluster.ask("GET", "/api/v1/nodes"))
            label = line.flags.get("selector")
            nodes["items"] = [node for node in nodes["items"] if not label or label in node["metadata"]["labels"]]
            _print_nodes(nodes, line.flags.get("output", ""))
        case ["get", resource] if resource in _LISTS and line.is_on("all-namespaces"):
            _list(line, cluster, _LISTS[resource])
        case ["patch", "pod", name] if line.flags.get("type") == "merge":
            cluster.ask("PATCH", path_of("Pod", line.namespace_of("Pod"), name), json.loads(line.flags["patch"]))
        case ["patch", kind, name] if kind in NODES and line.flags.get("type") == "merge":
            cluster.ask("PATCH", f"/api/v1/nodes/{name}", json.loads(line.flags["patch"]))
        case ["get", kind, name] if kind in NODES:
            with _Tolerance(line):
                node = cluster.node(name)
                is_whole = line.flags.get("output") == "json"
                _print_nodes(node if is_whole else {"items": [node]}, line.flags.get("output", ""))
        case ["delete", kind, name] if kind in NODES:
            with _Tolerance(line):
                cluster.ask("DELETE", f"/api/v1/nodes/{name}")
                print(f'node "{name}" deleted')
        case ["delete", kind, name] if kind in others:
            with _Tolerance(line):
                raise KubectlError(f'Error from server (NotFound): {kind} "{name}" not found')
        case ["get", kind, _] if kind in _OBJECTS:
            with _Tolerance(line):
                _act_on_object(line, cluster)
        case ["get" | "delete" | "label" | "annotate", kind, *_] if kind in _OBJECTS:
            _act_on_object(line, cluster)
        case ["create"] if "filename" in line.flags:
            _create(line, cluster)
        case ["create", "namespace", name]:
            cluster.ask("POST", path_of("Namespace", ""), {"kind": "Namespace", "metadata": {"name": name}})
        case ["cordon" | "uncordon" as verb, name]:
            cluster.ask("PATCH", f"/api/v1/nodes/{name}", {"spec": {"unschedulable": verb == "cordon" or None}})
        case ["drain", name]:
            _drain(line, cluster, name)
        case ["get" | "delete", kind, *_] if kind not in NODES:
            raise KubectlError(f'error: the server doesn\'t have a resource type "{kind}"')
        case _:
            raise KubectlError(
                "error: this fake supports only: get, delete, label, create -f FILE, drain, get --raw PATH"
            )


def _create(line: _Line, cluster: Cluster) -> None:
    for new in yaml.safe_load_all(Path(line.flags["filename"]).read_text()):
        namespace = new["metadata"].get("namespace") or line.namespace_of(new["kind"])
        cluster.ask("POST", path_of(new["kind"], namespace), new)


def _list(line: _Line, cluster: Cluster, kind: str) -> None:
    labels = line.flags.get("selector", "")
    fields = line.flags.get("field-selector", "")
    query = urlencode({"labelSelector": labels, "fieldSelector": fields})
    items = json.loads(cluster.ask("GET", f"{path_of(kind)}?{query}"))["items"]
    if kind == "Pod" and fields and not labels:
        items += _simulated_pods()
    print(json.dumps({"items": items}))


def _act_on_object(line: _Line, cluster: Cluster) -> None:
    """Get, label, annotate or delete an object, and print it as JSON."""
    verb = line.words[0]
    kind = _OBJECTS[line.words[1]]
    path = path_of(kind, line.namespace_of(kind), *line.words[2:3])
    if verb in ("label", "annotate"):
        terms = (word.partition("=") for word in line.words[3:])
        labels = {key.removesuffix("-"): value if equals else None for key, equals, value in terms}
        print(cluster.ask("PATCH", path, {"metadata": {"labels" if verb == "label" else "annotations": labels}}))
    else:
        print(cluster.ask(verb.upper(), path))


class _Tolerance:
    """Ignores the error for a missing object where --ignore-not-found is given."""

    def __init__(self, line: _Line) -> None:
        self._is_on = line.is_on("ignore-not-found")

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> bool:
        return self._is_on and isinstance(error, KubectlError) and "(NotFound)" in str(error)


def _drain(line: _Line, cluster: Cluster, name: str) -> None:
    node = cluster.node(name)
    if node["spec"].get("unschedulable"):
        print(f"node/{name} already cordoned")
    else:
        cluster.ask("PATCH", f"/api/v1/nodes/{name}", {"spec": {"unschedulable": True}})
        print(f"node/{name} cordoned")
    held = _what_holds(line, node)
    if held:
        raise KubectlError(
            f'error: unable to drain node "{name}" due to error: {held}, continuing command...\n'
            f"There are pending nodes to be drained:\n {name}\nerror: {held}"
        )
    print(f"node/{name} drained")


def _simulated_pods() -> list[dict[str, Any]]:
    def pod(namespace: str, name: str, controller: str = "") -> dict[str, Any]:
        owners = [{"kind": controller, "controller": True}] if controller else []
        metadata = {"namespace": namespace, "name": name, "uid": name, "ownerReferences": owners}
        return {"metadata": metadata, "spec": {"volumes": [{"name": "tmp", "emptyDir": {}}] if controller else []}}

    return [
        pod("kube-system", "svclb", "DaemonSet"),
        pod("kube-system", "metrics", "ReplicaSet"),
        pod("default", "shell"),
    ]


def _what_holds(line: _Line, node: Mapping[str, Any]) -> str:
    """Return why a node cannot be drained, or "" if it can be. Print the progress as kubectl does."""
    if not line.is_on("ignore-daemonsets"):
        return "cannot delete DaemonSet-managed Pods (use --ignore-daemonsets to ignore): kube-system/svclb"
    if not line.is_on("delete-emptydir-data"):
        return "cannot delete Pods with local storage (use --delete-emptydir-data to override): kube-system/metrics"
    if not line.is_on("force"):
        return "cannot delete Pods that declare no controller (use --force to override): default/shell"
    budget = node["metadata"]["labels"].get(BUDGET)
    time = line.flags.get("timeout", "0s")
    if budget and not line.is_on("disable-eviction"):
        evicting = f'error when evicting pods/"{budget}" -n "default"'
        why = "Cannot evict pod as it would violate the pod's disruption budget."
        print(f"{evicting} (will retry after 5s): {why}", file=sys.stderr)
        return f"{evicting}: global timeout reached: {time}"
    is_silent = node["status"]["conditions"][0]["status"] == "Unknown"
    if is_silent and int(line.flags.get("skip-wait-for-delete-timeout", "0")) <= 0:
        waiting = 'error when waiting for pod "metrics" in namespace "kube-system" to terminate'
        return f"{waiting}: global timeout reached: {time}"
    return ""


def _print_nodes(nodes: Mapping[str, Any], output: str) -> None:
    if output == "json":
        print(json.dumps(nodes, indent=4))
        return
    items = nodes["items"]
    if output == "name":
        print("\n".join(f"node/{item['metadata']['name']}" for item in items))
        return
    rows = [("NAME", "STATUS", "ROLES", "VERSION", *(("INTERNAL-IP",) if output == "wide" else ()))]
    for item in items:
        status = item["status"]
        roles = [label.split("/")[1] for label in item["metadata"]["labels"] if "node-role" in label]
        ready = "Ready" if status["conditions"][0]["status"] == "True" else "NotReady"
        row = (
            item["metadata"]["name"],
            ready + (",SchedulingDisabled" if item["spec"].get("unschedulable") else ""),
            ",".join(roles) or "<none>",
            status["nodeInfo"]["kubeletVersion"],
        )
        rows.append((*row, *((status["addresses"][0]["address"],) if output == "wide" else ())))
    widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
    for cells in rows:
        print("   ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True)).rstrip())
