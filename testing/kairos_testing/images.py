"""OCI archives, and a client of a node's registry, for tests of the plugin `images`."""

from __future__ import annotations

import hashlib
import json
import platform
import sys
from collections.abc import Sequence
from typing import Any

from kairos_testing.kubernetes.images import _ARCHITECTURES, Files, _tar, busybox_files
from kairos_testing.kubernetes.system_packages import fetch_busybox
from kairos_testing.lab import Machine

REGISTRY = "localhost:376"

_TYPE = "application/vnd.oci.image."

_PULL = f"""
import hashlib, json, sys, urllib.request as web
name, _, reference = sys.argv[1].partition("@") if "@" in sys.argv[1] else sys.argv[1].partition(":")
def get(kind, digest):
    return web.build_opener(web.ProxyHandler({{}})).open(f"http://{REGISTRY}/v2/{{name.split(':')[0]}}/{{kind}}/{{digest}}")
index = get("manifests", reference).read()
manifest = json.load(get("manifests", json.loads(index)["manifests"][0]["digest"]))
for each in (manifest["config"], *manifest["layers"]):
    assert "sha256:" + hashlib.file_digest(get("blobs", each["digest"]), "sha256").hexdigest() == each["digest"]
print("sha256:" + hashlib.sha256(index).hexdigest())
"""


def oci_archive(name: str, layers: Sequence[Files], command: Sequence[str] = (), cpus: Sequence[str] = ()) -> bytes:
    """Return an OCI archive with uncompressed layers. `cpus` are Go's names; the default is this machine's."""
    members: dict[str, bytes] = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}

    def add(kind: str, content: Any) -> dict[str, Any]:
        data = content if isinstance(content, bytes) else json.dumps(content).encode()
        digest = hashlib.sha256(data).hexdigest()
        members[f"blobs/sha256/{digest}"] = data
        return {"mediaType": _TYPE + kind, "digest": f"sha256:{digest}", "size": len(data)}

    def document(kind: str, **fields: Any) -> dict[str, Any]:
        return add(kind, {"schemaVersion": 2, "mediaType": _TYPE + kind, **fields})

    descriptors = [add("layer.v1.tar", _tar(files)) for files in layers]
    manifests = []
    rootfs = {"type": "layers", "diff_ids": [each["digest"] for each in descriptors]}
    for cpu in cpus or [_ARCHITECTURES.get(platform.machine(), platform.machine())]:
        target = {"os": "linux", "architecture": cpu}
        config = add("config.v1+json", target | {"config": {"Env": ["PATH=/bin"], "Cmd": command}, "rootfs": rootfs})
        manifests.append(document("manifest.v1+json", config=config, layers=descriptors) | {"platform": target})
    image = document("index.v1+json", manifests=manifests) | {
        "annotations": {"org.opencontainers.image.ref.name": name}
    }
    return _tar({**members, "index.json": json.dumps({"schemaVersion": 2, "manifests": [image]}).encode()})


def web_application(name: str, page: str) -> bytes:
    """Return an OCI archive of a web server that has this page at /, on port 8080. Raises LabError."""
    layers: list[Files] = [busybox_files(fetch_busybox()), {"/www/index.html": page.encode()}]
    return oci_archive(name, layers, ["httpd", "-f", "-p", "8080", "-h", "/www"])


async def pull(node: Machine, image: str, timeout: float = 120) -> str:
    """Read and verify NAME:TAG[@DIGEST] from a node's registry, and return its digest. Raises LabError."""
    return (await node.run(sys.executable, "-S", "-c", _PULL, image, timeout=timeout)).stdout.strip()
