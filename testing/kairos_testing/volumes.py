"""restic, claims and an application with a database, for tests of the plugin `volumes`."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from kairos_testing.kubernetes.cache import cached
from kairos_testing.kubernetes.conda import install_packages
from kairos_testing.kubernetes.images import REPOSITORY, image_archive
from kairos_testing.lab import Machine

RESTIC = "0.18.1"

HOST_IMAGE = f"{REPOSITORY}/host:1"
"""An image that only links to /usr. With the host's /usr mounted there, it runs the host's programs."""

BANK = """
import os, random, signal, sqlite3, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.executescript("pragma journal_mode=wal; pragma synchronous=off; pragma wal_autocheckpoint=100")
db.execute("begin")
db.execute("create table if not exists accounts (id integer primary key, balance, padding)")
db.execute("create table if not exists transfers (count)")
rows = int(sys.argv[2])
if not db.execute("select * from transfers").fetchall():
    db.executemany("insert into accounts values (?, 0, ?)", ((n, os.urandom(900)) for n in range(rows)))
    db.execute("insert into transfers values (0)")
db.execute("commit")
while True:
    db.execute("begin")
    for amount in (1, -1):
        change = amount, os.urandom(900), random.randrange(rows)
        db.execute("update accounts set balance = balance + ?, padding = ? where id = ?", change)
    [[count]] = db.execute("update transfers set count = count + 1 returning count")
    db.execute("commit")
    print(count, flush=True)
    time.sleep(0.005)
"""
"""A program (arguments: FILE ROWS) that moves money between accounts, and prints the number of each committed transfer.

The balances always add up to 0. A row has about 1 kB.
"""

AUDIT = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1])
queries = "pragma integrity_check", "select sum(balance) from accounts", "select count from transfers"
print(*(db.execute(query).fetchone()[0] for query in queries))
"""
"""A program (argument: FILE) that prints "ok 0 TRANSFERS" for an intact database of `BANK`."""


def fetch_restic() -> Path:
    """Return the path of restic, after downloading it into the cache if it is not there. Raises LabError."""

    def fill(directory: Path) -> None:
        install_packages([f"restic=={RESTIC}"], directory / "conda", lambda done, total: None)

    return cached(f"restic-{RESTIC}", fill) / "conda/bin/restic"


async def import_host_image(machine: Machine) -> None:
    """Give a machine's containerd the image `HOST_IMAGE`. Raises LabError."""
    files: dict[str, Path | bytes | str] = {f"/{name}": f"usr/{name}" for name in ("bin", "lib", "lib64")}
    files["/etc/passwd"] = b"root:x:0:0::/:/bin/sh\napp:x:1000:1000::/:/bin/sh\n"
    machine.path("/run/tmp/host.tar").write_bytes(image_archive(files, {HOST_IMAGE: ()}))
    await machine.run("/usr/local/bin/ctr", "--namespace=k8s.io", "images", "import", "/run/tmp/host.tar", timeout=120)


def claim_object(name: str, **spec: Any) -> dict[str, Any]:
    """Return a PersistentVolumeClaim in the namespace `default`."""
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, **spec}
    metadata = {"name": name, "namespace": "default"}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}


def volume_object(name: str, node: str, path: str, **claim: str) -> dict[str, Any]:
    """Return a `local` PersistentVolume for the claim of the same name. `claim` has more fields, such as `uid`."""
    rule = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "1Gi"},
        "claimRef": {"namespace": "default", "name": name, **claim},
        "local": {"path": path},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}


async def fake_kubectl(master: Machine, *arguments: str) -> str:
    """Run the fake k3s's kubectl on a master, and return its output. Raises LabError."""
    return (await master.run("k3s", "kubectl", *arguments)).stdout


async def add_fake_volume(master: Machine, name: str, node: str, path: str, **spec: Any) -> None:
    """Create the claim `default/NAME` in a fake k3s, bound to a directory of a node. Raises LabError.

    `spec` replaces fields of the PersistentVolume, and None removes one. The caller creates the directory; below
    /var/lib/rancher, it survives a power cut.
    """

    async def create(item: dict[str, Any]) -> None:
        master.path(f"/run/tmp/{name}.json").write_text(json.dumps(item))
        await fake_kubectl(master, "create", "-f", f"/run/tmp/{name}.json")

    await create(claim_object(name, volumeName=name))
    uid = json.loads(await fake_kubectl(master, "get", "pvc", name))["metadata"]["uid"]
    volume = volume_object(name, node, path, uid=uid)
    await create({**volume, "spec": volume["spec"] | spec})


def application(name: str, command: Sequence[str], user: int = 0) -> dict[str, Any]:
    """Return a Deployment that runs a program of the host, with the claim of the same name at /data."""
    mounts = [{"name": "data", "mountPath": "/data"}, {"name": "usr", "mountPath": "/usr", "readOnly": True}]
    pod = {
        "containers": [
            {"name": name, "image": HOST_IMAGE, "imagePullPolicy": "Never", "command": command, "volumeMounts": mounts}
        ],
        "securityContext": {"runAsUser": user},
        "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": name}},
            {"name": "usr", "hostPath": {"path": "/usr"}},
        ],
    }
    labels = {"app": name}
    template = {"metadata": {"labels": labels}, "spec": pod}
    spec = {"selector": {"matchLabels": labels}, "strategy": {"type": "Recreate"}, "template": template}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name, "namespace": "default"},
        "spec": spec,
    }
