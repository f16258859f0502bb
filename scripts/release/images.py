"""Wraps the archive in a container image and in a bundle for images of the Kairos project.

The archive is a layer of both, unchanged. Each file is an OCI image layout that also has the `manifest.json` of
`docker save`, which Kairos' agent needs for a bundle with `local_file: true`.

Sources: opencontainers/image-spec (image-layout.md, manifest.md, config.md); kairos-io/kairos, sdk/bundles/bundles.go.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import shutil
import tarfile
import tempfile
from pathlib import Path

from kairos_app.install.tarball import MTIME
from kairos_core.version import __version__, commit
from release import image_packages

_TYPE = "application/vnd.oci.image"
_APPLETS = ("sh", "readlink", "env", "cat", "ls", "ps", "sleep", "mkdir", "rm", "ping", "nslookup")


def write_image(archive: Path, architecture: str, directory: Path, *, refresh: bool = False) -> Path:
    target = directory / f"kairos-{__version__}-image-{architecture}.tar"
    with tempfile.TemporaryDirectory() as work:
        root = Path(work)
        image_packages.unpack(architecture, root, refresh=refresh)
        for name in ("etc/ssl/certs", "usr/local/bin", "tmp", "root", "run", "var/lib"):
            (root / name).mkdir(parents=True, exist_ok=True)
        (root / "tmp").chmod(0o1777)
        for applet in _APPLETS:
            (root / "bin" / applet).symlink_to("busybox")
        authorities = sorted(root.glob("usr/share/ca-certificates/mozilla/*.crt"))
        (root / "etc/ssl/certs/ca-certificates.crt").write_bytes(b"\n".join(map(Path.read_bytes, authorities)))
        (root / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
        (root / "usr/local/bin/kairos").symlink_to("/kairos/bin/kairos")
        settings = {"Entrypoint": ["kairos"], "Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]}
        _write(target, "kairos", architecture, [_layer(root), archive.read_bytes()], settings)
    return target


def write_bundle(archive: Path, architecture: str, directory: Path) -> Path:
    target = directory / f"kairos-{__version__}-bundle-{architecture}.tar"
    with tempfile.TemporaryDirectory() as work:
        shutil.copy(Path(__file__).with_name("files") / "run.sh", work)
        _write(target, "kairos-bundle", architecture, [archive.read_bytes(), _layer(Path(work))], {})
    return target


def _layer(root: Path) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for path in sorted(root.rglob("*")):
            tar.add(path, str(path.relative_to(root)), recursive=False, filter=_owned_by_root)
    return gzip.compress(packed.getvalue(), 6, mtime=0)


def _owned_by_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = 0
    member.gid = 0
    member.uname = "root"
    member.gname = "root"
    member.mtime = MTIME
    return member


def _write(target: Path, name: str, architecture: str, layers: list[bytes], settings: dict[str, object]) -> None:
    files: dict[str, bytes] = {}

    def blob(kind: str, content: bytes) -> dict[str, object]:
        files[f"blobs/{_digest(content).replace(':', '/')}"] = content
        return {"mediaType": f"{_TYPE}.{kind}", "digest": _digest(content), "size": len(content)}

    platform = {"architecture": architecture, "os": "linux"}
    labels = {"org.opencontainers.image.version": __version__, "org.opencontainers.image.revision": commit() or ""}
    rootfs = {"type": "layers", "diff_ids": [_digest(gzip.decompress(layer)) for layer in layers]}
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{_TYPE}.manifest.v1+json",
        "config": blob(
            "config.v1+json", _json({**platform, "config": settings | {"Labels": labels}, "rootfs": rootfs})
        ),
        "layers": [blob("layer.v1.tar+gzip", layer) for layer in layers],
    }
    config_path, *layer_paths = files
    tag = f"localhost/{name}:{__version__}"
    names = {"org.opencontainers.image.ref.name": __version__, "io.containerd.image.name": tag}
    entry = blob("manifest.v1+json", _json(manifest)) | {"platform": platform, "annotations": names}
    files["index.json"] = _json({"schemaVersion": 2, "manifests": [entry]})
    files["oci-layout"] = _json({"imageLayoutVersion": "1.0.0"})
    files["manifest.json"] = _json([{"Config": config_path, "RepoTags": [tag], "Layers": layer_paths}])
    with tarfile.open(target, "w") as tar:
        for path, content in files.items():
            member = tarfile.TarInfo(path)
            member.size = len(content)
            member.mtime = MTIME
            tar.addfile(member, io.BytesIO(content))


def _digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def _json(value: object) -> bytes:
    return json.dumps(value).encode()
