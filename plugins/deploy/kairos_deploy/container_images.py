"""Saves container images as archives that k3s and k0s import, with skopeo, Podman or Docker. Calls block."""

from __future__ import annotations

import hashlib
import json
import re
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import click

from kairos_deploy.processes import DeployError, Output
from kairos_sdk.engine.release_directory import IMAGE_PREFIX

PROGRAMS = ("skopeo", "podman", "docker")
"""In the order of preference. Only skopeo leaves the user's own store of images as it is."""

MAX_METADATA = 4 << 20
"""Bytes of an archive's manifest, or of an image's configuration."""

_PART = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_REFERENCE = re.compile(
    rf"(?:(?P<host>localhost|[a-zA-Z0-9][a-zA-Z0-9-]*(?:\.[a-zA-Z0-9-]+)+|[a-zA-Z0-9][a-zA-Z0-9.-]*:[0-9]+)/)?"
    rf"(?P<path>{_PART}(?:/{_PART})*)(?::(?P<tag>\w[\w.-]{{0,127}}))?",
    re.ASCII,
)
"""Source: the grammar in github.com/distribution/reference."""

_NO_SUCH_CPU = re.compile("no image found in (manifest list|image index)|no matching manifest|no match for platform")
"""What skopeo and Podman, Docker, and Docker with containerd's store say if a list of CPUs lacks the wanted one."""


class MissingImageError(DeployError):
    """No program has delivered an image."""


class OtherCpuError(MissingImageError):
    """An image exists, but not for the wanted CPU."""


def full_name(image: str) -> str:
    """Return the name under which a kubelet looks for an image, with its registry and tag. Raises DeployError."""
    if "@" in image:
        raise DeployError(f"{image!a} has a digest, which an archive of images does not keep. Name the image by a tag.")
    found = _REFERENCE.fullmatch(image)
    if found is None:
        raise DeployError(f"{image!a} is not a valid name of an image (example: ghcr.io/example/shop:1.2).")
    host = "docker.io" if found["host"] in (None, "index.docker.io") else found["host"]
    library = "library/" if host == "docker.io" and "/" not in found["path"] else ""
    return f"{host}/{library}{found['path']}:{found['tag'] or 'latest'}"


def archive_name(image: str) -> str:
    """Return the name of an image's file. The hash tells apart names that look the same on FAT, or when cut off."""
    readable = re.sub(r"[^a-z0-9.]+", "-", image.rpartition("/")[2].lower())[:32]
    return f"{IMAGE_PREFIX}{readable}-{hashlib.sha256(image.encode()).hexdigest()[:8]}.tar"


def installed_programs() -> list[str]:
    """Return those of PROGRAMS that this computer has."""
    return [each for each in PROGRAMS if shutil.which(each)]


def save_image(image: str, arch: str, directory: Path) -> Path:
    """Save an image from its registry, or else from Podman's or Docker's store. Raises MissingImageError."""
    click.echo(f"Downloading {image} for {arch}", err=True)
    file = directory / archive_name(image)
    reasons: dict[str, str] = {}
    has_other_cpu = False
    for program, commands, is_stored in _attempts(image, arch, file):
        file.unlink(missing_ok=True)
        problem = next(filter(None, map(_run, commands)), "")
        has_other_cpu |= bool(_NO_SUCH_CPU.search(problem))
        if not problem and arch not in (found := _architectures_in(file)):
            has_other_cpu |= bool(found)
            problem = reasons[program] = f"the image is only for {', '.join(found) or 'an unknown CPU'}"
        if not problem:
            if is_stored:
                click.echo(f"Warning: no registry has delivered {image}, so this is {program}'s own copy.", err=True)
            return file
        reasons.setdefault(program, problem)
    said = " ".join(f"{program}: {reason.rstrip('.')}." for program, reason in reasons.items())
    message = f"cannot get the image {image} for {arch}. {said or 'Install skopeo, Podman or Docker.'}"
    if has_other_cpu:
        raise OtherCpuError(message)
    raise MissingImageError(message)


def _attempts(image: str, arch: str, file: Path) -> Iterator[tuple[str, list[list[str]], bool]]:
    """Yield a program, its commands, and whether these take the image from that program's store."""
    installed = installed_programs()
    platform = f"--platform=linux/{arch}"
    output = f"--output={file}"
    saving = [each for each in ([name, "save", output, image] for name in PROGRAMS[1:]) if each[0] in installed]
    if "docker" in installed:  # with containerd's store, it otherwise saves an index of CPUs whose layers it lacks
        saving.insert(-1, ["docker", "save", platform, output, image])
    if "skopeo" in installed:
        cpu = ["--override-os=linux", f"--override-arch={arch}"]
        yield "skopeo", [["skopeo", *cpu, "copy", f"docker://{image}", f"docker-archive:{file}:{image}"]], False
    for save in saving:
        yield save[0], [[save[0], "pull", platform, image], save], False
    for save in saving:
        yield save[0], [save], True


def _run(command: list[str]) -> str:
    """Run a program, which may show its progress. Return its error, or "" if it succeeds."""
    try:
        done = subprocess.run(
            [shutil.which(command[0]) or command[0], *command[1:]],
            stdin=subprocess.DEVNULL,
            stdout=None if sys.stdout.isatty() else subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            check=False,
        )
    except OSError as error:
        return error.strerror or "it does not start"
    last = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    return Output(done.returncode, "", last).reason if done.returncode else ""


def _architectures_in(file: Path) -> list[str]:
    """Return the CPUs of the images in an archive. For an image with only one, the programs ignore the wanted CPU."""

    def read(archive: tarfile.TarFile, name: str) -> bytes:
        stream = archive.extractfile(name)
        return stream.read(MAX_METADATA) if stream else b""

    with suppress(OSError, tarfile.TarError, ValueError, LookupError, TypeError), tarfile.open(file, "r:") as archive:
        images = json.loads(read(archive, "manifest.json"))
        return [str(json.loads(read(archive, each["Config"]))["architecture"])[:16] for each in images]
    return []
