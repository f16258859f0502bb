"""A cluster's state (nodes, members, token and AddOns), stored in a file and replicated between servers.

Copies merge node by node: the record of the later registration (`life`) wins, and then the one with more heartbeats. A
deleted node is registered again only by a new process, since a kubelet registers its node once and then only updates it
(kubernetes#71398). Clocks are never compared. With an external datastore (`sqlite://PATH`), all servers share one file.
"""

from __future__ import annotations

import fcntl
import hashlib
import hmac
import json
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kairos_testing.database_files import read_database, read_leases, read_revision, write_database
from kairos_testing.k3s.log import Fatal
from kairos_testing.k3s.pair import Pair, write_private
from kairos_testing.k3s.requirements import etcd_of

LEASE = 15
"""Seconds that an API server stays an endpoint without renewing its lease."""

VERSIONS_PER_START = 10_000
"""How far each start advances the revision of restored data, so that it is above those of the last process."""

RENEW_INTERVAL = 10.0
"""Seconds between two renewals of a node's Lease, as by the kubelet."""

FIRST_BEATS = 3
"""A node that a server first learns of with at most so many heartbeats is new, and so has not stopped reporting."""


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """The report that a node sends about once a second."""

    name: str
    password: str
    ip: str
    roles: tuple[str, ...]
    labels: tuple[str, ...] = ()
    taints: tuple[str, ...] = ()


class Store:
    """The state of a cluster as one server holds it. Safe to call from several threads."""

    def __init__(self, path: Path, *, shared: bool, clock: Callable[[], float] = time.monotonic) -> None:
        self._path = path
        self.shared = shared
        self._clock = clock
        self._has_real_format = not shared and path.suffix != ".json"
        self._lock = threading.RLock()
        self.writes = 0
        self._written = threading.Condition(self._lock)
        self._advanced: dict[str, float] = {}
        self.histories: dict[str, Any] = {}  # of each resource, for watches; a restart loses them
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._state = _parse(self._read())
        self._parsed: str | None = None  # the text of a shared file, while the state is known to equal it
        self._leases = read_leases(path) if self._has_real_format and path.exists() else {}
        restored = read_revision(path) if self._has_real_format and path.exists() else 0
        self.revision = restored + VERSIONS_PER_START if restored else 0
        """Where the versions of lists begin if the data was ever restored, and otherwise 0."""
        self._opened = clock()
        self._run = time.time_ns()  # a restart counts the writes from zero
        self._address = ""
        self._ages = {name: _age(node) for name, node in self._state["nodes"].items()}

    @property
    def is_new(self) -> bool:
        """Return True if no cluster has been started with this state."""
        return "secrets" not in self._state

    def initialise(self, kind: str, token: str, secrets: Mapping[str, str]) -> Mapping[str, str]:
        """Create a cluster with these secrets (keyed by file name), or return the existing cluster's secrets.

        Raises Fatal when that was started with another token, as in k3s, where the token encrypts the secrets.
        """
        with self._transaction() as state:
            if "secrets" not in state:
                state |= {"kind": kind, "secrets": dict(secrets), "token": _digest(token)}
            if not hmac.compare_digest(state["token"], _digest(token)):
                step = "failed to reconcile with local datastore: " if state["kind"] == "etcd" else ""
                raise Fatal(
                    f"Error: preparing server: failed to bootstrap cluster data: {step}bootstrap data already found "
                    "and encrypted with different token"
                )
            if kind == "etcd":  # after a conversion from SQLite
                state["kind"] = kind
            return dict(state["secrets"])

    def passwords(self, first: str) -> tuple[str, float]:
        """Return the datastore's copy of `cred/passwd`, and its time. Only the cluster's first start stores one."""
        with self._transaction() as state:
            text, stored_at = state["passwd"] = state.get("passwd") or [first, time.time()]
            return text, stored_at

    def credentials(self, first: Mapping[str, str]) -> Mapping[str, str]:
        """Return the datastore's other files of `cred`, by path. No start but the cluster's first stores them."""
        with self._transaction() as state:
            if state.get("credentials") is None:
                state["credentials"] = dict(first)
            return dict(state["credentials"])

    def save_credentials(self, files: Mapping[str, str]) -> None:
        """Replace those files, as a new key for Secrets does."""
        with self._transaction() as state:
            state |= {"credentials": dict(files), "credentials_at": time.time()}

    @property
    def credentials_at(self) -> float:
        """The time of `save_credentials`, or 0."""
        return float(self._state.get("credentials_at", 0))

    @property
    def version(self) -> str:
        """The version of the server that last started with this file."""
        return str(self._state.get("version", ""))

    def serve(self, version: str, address: str) -> None:
        """Record the version of this server, and take the lease for the address that it advertises."""
        with self._transaction() as state:
            state["version"] = version
            self._address = address
            self._leases[address] = LEASE
            self._write()

    def leases(self) -> dict[str, int]:
        """Return this server's lease, and those from the datastore that have not expired, with their lifetimes."""
        age = self._clock() - self._opened
        found = self._leases.items()
        return {address: seconds for address, seconds in found if address == self._address or not 0 < seconds < age}

    def rotate(self, old: str, new: str) -> None:
        """Encrypt the cluster's secrets with a new token. Raises ValueError if the old token is wrong."""
        with self._transaction() as state:
            if not hmac.compare_digest(state["token"], _digest(old)):
                raise ValueError("bootstrap data already found and encrypted with different token")
            state |= {"token": _digest(new), "rotations": state.get("rotations", 0) + 1}

    def certificate(self, node: str) -> str:
        """Return the password that stands in for a node's certificate in the fake k3s. An empty name means etcd."""
        key = self._state["secrets"]["server-ca.key"].encode()
        return hmac.new(key, node.encode(), "sha256").hexdigest()

    def server_authority(self) -> str:
        """Return the certificate of the CA that issues the certificates of servers."""
        return str(self._state["secrets"]["server-ca.crt"])

    def client_authority(self) -> Pair:
        """Return the CA that issues the client certificates of kubelets and administrators."""
        secrets = self._state["secrets"]
        return Pair(secrets["client-ca.crt"], secrets["client-ca.key"])

    @property
    def kind(self) -> str:
        """Return the kind of datastore: etcd (copied between servers), sqlite (one server), or external."""
        return str(self._state.get("kind", ""))

    def beat(self, heartbeat: Heartbeat, *, is_first: bool, is_local: bool = False) -> None:
        """Record a node's heartbeat.

        A node that was deleted, or that a restored snapshot lacks, registers only by its first heartbeat after a start.
        Each start sets the node's labels and deletes none. Its taints count only when it registers.

        Raises PermissionError when the name belongs to another machine, unless this is a server's own node
        (`is_local`): k3s checks that one against its password file, and leaves the stored password as it is.
        """
        with self._transaction(only_nodes=not is_first) as state:
            old = state["nodes"].get(heartbeat.name, {})
            if "ip" not in old and not is_first:
                return
            digest = _digest(heartbeat.password)
            if old.get("password", digest) != digest and not is_local:
                raise PermissionError(heartbeat.name)
            if is_first:
                _drop_patched_labels(state, heartbeat)
            if "ip" not in old and heartbeat.taints:
                _set_taints(state, heartbeat.name, [_taint(text) for text in heartbeat.taints])
            labels = {_key(text): text for text in (*old.get("labels", ()), *heartbeat.labels)}
            renewed = old.get("renewed", 0.0)
            if is_first or abs(time.time() - renewed) >= RENEW_INTERVAL:
                renewed = time.time()
            state["nodes"][heartbeat.name] = {
                "ip": heartbeat.ip,
                "roles": list(heartbeat.roles),
                "labels": list(labels.values()),
                "password": old.get("password", digest),
                "created": old.get("created") or time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
                "life": old.get("life", 0),
                "beats": old.get("beats", 0) + 1,
                "renewed": renewed,
            }
            self._advanced[heartbeat.name] = self._clock()

    def cordon(self, name: str) -> None:
        """Cordon a node until it is deleted."""
        with self._transaction() as state:
            if not state.get("patches", {}).get(name, (0, False))[1]:  # like kubectl, leave a cordoned node alone
                state["cordons"][name] = state["nodes"].get(name, {}).get("life", 0)

    def patch(self, name: str, *, is_cordoned: bool, labels: Mapping[str, str | None]) -> None:
        """Cordon or uncordon a node, and change its additional labels. None deletes a label.

        If two servers patch the same node, the later patch wins.
        """
        with self._transaction() as state:
            before = dict(text.split("=", 1) for text in state.get("patches", {}).get(name, (0, False, []))[2])
            texts = [f"{key}={value}" for key, value in {**before, **labels}.items() if value is not None]
            if not is_cordoned and name in state["cordons"]:
                state["cordons"][name] = -1
            state.setdefault("patches", {})[name] = [time.time(), is_cordoned, texts]

    def taint(self, name: str, taints: list[Any]) -> None:
        """Replace a node's taints."""
        with self._transaction() as state:
            _set_taints(state, name, taints)

    def forget(self, name: str) -> None:
        """Delete a node, with its password, labels and taints."""
        with self._transaction() as state:
            node = state["nodes"].get(name, {})
            if "ip" in node:
                state["nodes"][name] = {"life": node["life"] + 1, "beats": 0}
                state.setdefault("patches", {})[name] = [time.time(), False, []]
                _set_taints(state, name, [])

    def add_member(self, name: str, url: str) -> None:
        with self._transaction() as state:
            old = state["members"].get(name, {})
            if old.get("url") != url:
                state["members"][name] = {"url": url, "change": old.get("change", 0) + 1}

    def remove_member(self, name: str) -> None:
        with self._transaction() as state:
            old = state["members"].get(name, {})
            if "url" in old:
                state["members"][name] = {"change": old["change"] + 1}

    def reset_members(self, name: str, url: str) -> None:
        """Make the given server the only etcd member."""
        with self._transaction() as state:
            for other, member in state["members"].items():
                state["members"][other] = {"change": member["change"] + 1}
            mine = state["members"].get(name, {})
            state["members"][name] = {"url": url, "change": mine.get("change", 0) + 1}

    def members(self) -> dict[str, str]:
        """Return a mapping from each server's name to its URL."""
        with self._lock:
            return {name: member["url"] for name, member in self._state["members"].items() if "url" in member}

    def was_removed(self, name: str) -> bool:
        """Return True if a server was removed from the cluster and has not rejoined."""
        with self._lock:
            return "url" not in self._state["members"].get(name, {"url": ""})

    def deploy(self, addon: str, checksum: str, objects: tuple[str, ...]) -> None:
        """Store the Kubernetes objects of a manifest file (AddOn), and delete those that the file no longer has."""
        with self._transaction() as state:
            change = state["addons"].get(addon, {}).get("change", 0) + 1
            state["addons"][addon] = {"change": change, "checksum": checksum, "objects": list(objects)}

    def checksum(self, addon: str) -> str:
        """Return the checksum of the file from which an AddOn was last deployed; "" for an unknown AddOn."""
        with self._lock:
            return str(self._state["addons"].get(addon, {}).get("checksum", ""))

    def addons(self) -> list[str]:
        """Return the names of the AddOns. A deleted one has no checksum."""
        with self._lock:
            return sorted(name for name, addon in self._state["addons"].items() if addon["checksum"])

    def objects(self, addon: str = "") -> list[str]:
        """Return the objects of one AddOn or of all, each as KIND/NAMESPACE/NAME."""
        with self._lock:
            chosen = (each for name, each in self._state["addons"].items() if addon in ("", name))
            return sorted({name for each in chosen for name in each["objects"]})

    @contextmanager
    def records(self, *, read_only: bool = False) -> Iterator[dict[str, Any]]:
        """Yield the stored objects that were created through the API, so that the caller can read or change them."""
        with self._transaction(read_only=read_only) as state:
            yield state["records"]

    def wait_for_write(self, seen: int, seconds: float) -> int:
        """Wait until the count `writes` differs from `seen`, for some seconds at most, and return it."""
        with self._written:
            self._written.wait_for(lambda: self.writes != seen, seconds)
            return self.writes

    def copy(self) -> dict[str, Any]:
        """Return a copy of the whole cluster state, for replication to another server."""
        with self._lock:
            copied: dict[str, Any] = json.loads(json.dumps(self._state))
            return copied

    def news_since(self, revision: str) -> str:
        """Return JSON for `take_news`: the whole state, or only the heartbeats if nothing else has changed."""
        with self._lock:
            current = f"{self._run}-{self.writes}"
            news = {"nodes": self._state["nodes"]} if revision == current else {"state": self._state}
            return json.dumps({"revision": current, **news})

    def take_news(self, text: str | bytes) -> str:
        """Merge another server's answer from `news_since`, and return the revision to ask it with next."""
        news = json.loads(text)
        if "state" in news:
            self.merge(news["state"])
        else:
            with self._transaction(only_nodes=True):
                self._merge_nodes(news["nodes"])
        return str(news["revision"])

    def _merge_nodes(self, theirs: Mapping[str, Any]) -> None:
        nodes = self._state["nodes"]
        nodes |= {name: node for name, node in theirs.items() if _age(node) > _age(nodes.get(name, {}))}

    def merge(self, theirs: Mapping[str, Any]) -> None:
        """Merge another server's copy of the cluster state into this one. Newer data wins."""
        with self._transaction() as state:
            for key in ("kind", "secrets", "token", "passwd", "credentials"):
                state.setdefault(key, theirs.get(key))
            if theirs.get("credentials_at", 0) > state.get("credentials_at", 0):
                state |= {key: theirs[key] for key in ("credentials", "credentials_at")}
            if theirs.get("rotations", 0) > state.get("rotations", 0):
                state |= {key: theirs[key] for key in ("token", "rotations")}
            for name, member in theirs["members"].items():
                if member["change"] > state["members"].get(name, {}).get("change", 0):
                    state["members"][name] = member
            self._merge_nodes(theirs["nodes"])
            for table in ("addons", "records"):
                for name, record in theirs.get(table, {}).items():
                    if _rank(record) > _rank(state[table].get(name, {})):
                        state[table][name] = record
            for table in ("patches", "taints"):
                for name, patch in theirs.get(table, {}).items():
                    state.setdefault(table, {})[name] = max(patch, state.get(table, {}).get(name, patch))
            for name, life in theirs["cordons"].items():
                state["cordons"][name] = max(life, state["cordons"].get(name, life))

    def nodes(self, grace: float) -> list[tuple[str, Mapping[str, Any], bool]]:
        """Return each node's name, its stored data, and whether it sent a heartbeat within `grace` seconds.

        Above 25 nodes the grace grows, up to fourfold, because heartbeats slow down with the server.
        """
        with self._transaction(read_only=True) as state:
            grace *= min(4.0, max(1.0, len(state["nodes"]) / 25))
            now = self._clock()
            present = sorted((name, _patched(state, name)) for name, node in state["nodes"].items() if "ip" in node)
            return [(name, node, now - self._advanced.get(name, -grace) <= grace) for name, node in present]

    @contextmanager
    def _transaction(self, *, read_only: bool = False, only_nodes: bool = False) -> Iterator[dict[str, Any]]:
        """Yield the cluster state for modification, and afterwards save its persistent parts to disk.

        A shared file is read first, and locked against the other servers meanwhile.
        """
        with self._lock, self._file_lock():
            if self.shared:
                text = self._read()
                if text != self._parsed:
                    self._state = _parse(text)
                self._parsed = text if read_only else None
            before = None if read_only else self._lasting(only_nodes)
            yield self._state
            for name, node in self._state["nodes"].items():
                has_just_registered = name not in self._ages and 0 < node.get("beats", 0) <= FIRST_BEATS
                if has_just_registered or _age(node) > self._ages.get(name, _age(node)):
                    self._advanced[name] = self._clock()
                self._ages[name] = _age(node)
            if not read_only and self._lasting(only_nodes) != before:
                self._write()
            elif self.shared and only_nodes:
                self._save()  # the other servers need each heartbeat, but no watch does

    def _write(self) -> None:
        self.writes += 1
        self._written.notify_all()
        self._save()

    def _save(self) -> None:
        if self._has_real_format:
            namespace = self._state["records"].get("namespaces//kube-system", {}).get("object") or {}
            uid = namespace.get("metadata", {}).get("uid", "")
            text = json.dumps(self._state)
            etcd = etcd_of(self.version)
            write_database(self._path, uid, text, leases=self.leases(), etcd=etcd, revision=self.revision)
        else:
            write_private(self._path, json.dumps(self._state))

    def _lasting(self, only_nodes: bool) -> str:
        """Serialize the cluster state or only its nodes, so that the caller can detect whether it has changed.

        Heartbeat counts and renewals are omitted.
        """
        nodes = {name: {**node, "beats": 0, "renewed": 0} for name, node in self._state["nodes"].items()}
        return json.dumps(nodes if only_nodes else {**self._state, "nodes": nodes})

    def _read(self) -> str:
        try:
            return read_database(self._path) if self._has_real_format else self._path.read_text()
        except FileNotFoundError:
            return "{}"

    @contextmanager
    def _file_lock(self) -> Iterator[None]:
        if not self.shared:
            yield
            return
        with self._path.with_suffix(".lock").open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield


def _parse(text: str) -> dict[str, Any]:
    return {"nodes": {}, "members": {}, "cordons": {}, "addons": {}, "records": {}, **json.loads(text)}


def _key(label: str) -> str:
    return label.partition("=")[0]


def _drop_patched_labels(state: dict[str, Any], heartbeat: Heartbeat) -> None:
    """Let the labels of a starting node replace those with the same keys that were set through the API."""
    _, is_cordoned, labels = state.get("patches", {}).get(heartbeat.name, (0, False, []))
    own = {_key(text) for text in heartbeat.labels}
    kept = [text for text in labels if _key(text) not in own]
    if kept != labels:
        state["patches"][heartbeat.name] = [time.time(), is_cordoned, kept]


def _taint(text: str) -> dict[str, str]:
    """Parse KEY=VALUE:EFFECT, in which the value is optional."""
    pair, _, effect = text.rpartition(":")
    key, _, value = pair.partition("=")
    return {"key": key, "value": value, "effect": effect} if value else {"key": key, "effect": effect}


def _set_taints(state: dict[str, Any], name: str, taints: list[Any]) -> None:
    """The later write wins a merge, also if the earlier one came from a server whose clock was ahead."""
    earlier = state.setdefault("taints", {}).get(name, [0.0])[0]
    state["taints"][name] = [max(time.time(), earlier + 0.001), json.dumps(taints)]


def _age(node: Mapping[str, Any]) -> tuple[int, int]:
    """Return the sort key for versions of a node's stored data. The latest version has the greatest key."""
    return node.get("life", -1), node.get("beats", 0)


def _rank(record: Mapping[str, Any]) -> tuple[int, str]:
    """Return the sort key that decides which version of a manifest (AddOn) or Kubernetes object is newer.

    The checksum breaks ties between simultaneous writes.
    """
    return record.get("change", 0), record.get("checksum", "")


def _digest(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


def _patched(state: Mapping[str, Any], name: str) -> dict[str, Any]:
    node = state["nodes"][name]
    (_, is_cordoned, labels) = state.get("patches", {}).get(name, (0, False, []))
    is_drained = state["cordons"].get(name) == node["life"]
    taints = json.loads(state.get("taints", {}).get(name, (0, "[]"))[1])
    return {**node, "unschedulable": is_cordoned or is_drained, "labels": [*node["labels"], *labels], "taints": taints}
