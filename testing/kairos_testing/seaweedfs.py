"""The real SeaweedFS from conda-forge as an S3 service with credentials, on loopback or on a machine of a real lab.

It sends no telemetry. An upload in its first 15 s may wait, because the server expects further volume servers.
"""

from __future__ import annotations

import asyncio
import io
import json
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import urllib3
from minio import Minio
from minio.error import MinioException

from kairos_sdk.offsite.destination import Destination, parse_destination
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.kubernetes.conda import fetch_package
from kairos_testing.lab import LabError, Machine
from kairos_testing.ports import free_port

SEAWEEDFS = "4.18"
BUCKET = "backups"
KEEPING_BUCKET = "kept"
"""A bucket whose policy lets nobody delete."""

START_TIMEOUT = 120.0

USERS = {"admin": ("Admin",), "writer": ("Read", "List", "Write"), "reader": ("Read", "List")}
"""The rights of each user."""

_LISTENERS = tuple(f"{part}.port{kind}" for part in ("s3", "filer", "master", "volume") for kind in ("", ".grpc"))
_LAB_PORTS = range(8333, 8333 + len(_LISTENERS))
_LAB_DIRECTORY = "/var/log/seaweedfs"

_WITH_OWN_TMP = 'cd "$1"; shift; mount --no-mtab -t tmpfs tmpfs /tmp; exec ./weed "$@"'
"""The server's parts talk through sockets in /tmp, named after their ports. Another lab's server would take them."""


def seaweedfs_program() -> Path:
    """Return the path of `weed`. It is downloaded once. Raises LabError."""
    return fetch_package("seaweedfs", SEAWEEDFS) / "bin/weed"


def credentials(user: str = "writer") -> tuple[str, str]:
    """Return the ID and the secret of the access key of one of `USERS`."""
    return f"KAIROSTEST{user.upper()}", f"secret/of+the-{user}"


class SeaweedFS:
    """A running server. With TLS, `ca` is the certificate of its CA, as PEM text."""

    def __init__(self, endpoint: str, ca: str = "") -> None:
        self.endpoint = endpoint
        self.ca = ca

    def destination(self, prefix: str = "home", user: str = "writer", bucket: str = BUCKET) -> Destination:
        """Return a prefix in a bucket, with a user's credentials."""
        destination = parse_destination(f"s3://{bucket}/{prefix}", endpoint=self.endpoint, ca=self.ca)
        return destination.with_credentials(*credentials(user))

    @classmethod
    async def start(cls, machine: Machine) -> SeaweedFS:
        """Start the server on a machine that stays on, and wait until it stores files. Raises LabError."""
        program = await asyncio.to_thread(seaweedfs_program)
        _write_users(machine.path(_LAB_DIRECTORY))
        arguments = _arguments(_LAB_DIRECTORY, _LAB_PORTS, str(machine.ipv4))
        command = ("unshare", "--mount", "sh", "-ec", _WITH_OWN_TMP, "-", str(program.parent), *arguments)
        process = await machine.start(*command, log="weed")
        deadline = time.monotonic() + START_TIMEOUT
        while not await machine.call(lambda: _prepare(str(machine.ipv4), _LAB_PORTS[0])):
            if not process.is_running or time.monotonic() > deadline:
                raise LabError(f"SeaweedFS did not start:\n{process.last_lines()}")
            await asyncio.sleep(0.2)
        return cls(f"http://{machine.ipv4}:{_LAB_PORTS[0]}")

    @classmethod
    @contextmanager
    def on_loopback(cls, directory: Path, *, tls: bool = False) -> Iterator[SeaweedFS]:
        """Run the server on free ports of this machine, with its files in `directory`. Raises LabError."""
        program = seaweedfs_program()
        _write_users(directory)
        tls_port = free_port()
        ports = [free_port() for _ in _LISTENERS]
        log = directory / "log"
        command = [str(program), *_arguments(".", ports, "127.0.0.1")]
        server = cls(f"http://127.0.0.1:{ports[0]}")
        if tls:
            authority = new_authority("server")
            issue(authority, "s3", "home", ["127.0.0.1"]).save(directory, "s3")
            command += [f"-s3.port.https={tls_port}", "-s3.cert.file=s3.crt", "-s3.key.file=s3.key"]
            server = cls(f"https://127.0.0.1:{tls_port}", authority.certificate)
        with (
            log.open("wb") as output,
            subprocess.Popen(command, cwd=directory, env={}, stdout=output, stderr=output) as process,
        ):
            try:
                deadline = time.monotonic() + START_TIMEOUT
                while not _prepare("127.0.0.1", ports[0]):
                    if process.poll() is not None or time.monotonic() > deadline:
                        raise LabError(f"SeaweedFS did not start:\n{log.read_text()[-2000:]}")
                    time.sleep(0.2)
                yield server
            finally:
                process.kill()
                process.wait()
                for port in ports:  # no option moves these sockets
                    for each in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                        each.unlink(missing_ok=True)


def _arguments(directory: str, ports: Sequence[int], s3_address: str) -> list[str]:
    return [
        "-logtostderr",
        "server",
        f"-dir={directory}",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
        "-master.telemetry=false",
        "-master.peers=none",  # without an election, it starts sooner
        "-master.volumeSizeLimitMB=1024",
        "-volume.max=64",
        "-volume.minFreeSpace=0",
        "-s3",
        f"-s3.ip.bind={s3_address}",
        f"-s3.config={directory}/users.json",
        "-s3.port.iceberg=0",
        *(f"-{name}={port}" for name, port in zip(_LISTENERS, ports, strict=True)),
    ]


def _write_users(directory: Path) -> None:
    identities = []
    for user, rights in USERS.items():
        access_key, secret_key = credentials(user)
        keys = [{"accessKey": access_key, "secretKey": secret_key}]
        identities.append({"name": user, "credentials": keys, "actions": rights})
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "users.json").write_text(json.dumps({"identities": identities}))


def _prepare(address: str, port: int) -> bool:
    """Create the buckets. Return True once that works, and the server stores a file."""
    access_key, secret_key = credentials("admin")
    denial = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": ["s3:DeleteObject"],
        "Resource": [f"arn:aws:s3:::{KEEPING_BUCKET}/*"],
    }
    client = Minio(
        endpoint=f"{address}:{port}",
        access_key=access_key,
        secret_key=secret_key,
        secure=False,
        region="us-east-1",
        http_client=urllib3.PoolManager(timeout=30, retries=False),
    )
    try:
        for bucket in (BUCKET, KEEPING_BUCKET):
            if not client.bucket_exists(bucket_name=bucket):
                client.make_bucket(bucket_name=bucket)
        policy = json.dumps({"Version": "2012-10-17", "Statement": [denial]})
        client.set_bucket_policy(bucket_name=KEEPING_BUCKET, policy=policy)
        client.put_object(bucket_name=BUCKET, object_name="probe", data=io.BytesIO(b"probe"), length=5)
        client.remove_object(bucket_name=BUCKET, object_name="probe")
    except MinioException, urllib3.exceptions.HTTPError:
        return False
    return True
