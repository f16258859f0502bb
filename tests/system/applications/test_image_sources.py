"""Reads the images that real Podman and skopeo make."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
from kairos_images.cli.archive import open_archive
from kairos_images.cli.packing import Packer
from kairos_images.cli.sources import choose_image, choose_variants, find_source, open_source

from kairos_core import ControlError

pytestmark = pytest.mark.system

PC = {"pc": "x86_64"}
MIXED = {"pc": "x86_64", "pi": "aarch64"}


@pytest.fixture
def podman(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch):
    """Podman with an empty storage, on a computer without Docker."""
    home = tmp_path_factory.mktemp("p")  # Podman limits the length of --runroot
    (home / ".config/containers").mkdir(parents=True)
    (home / ".config/containers/policy.json").write_text(json.dumps({"default": [{"type": "insecureAcceptAnything"}]}))
    # By default, parallel tests would race to create one lock in /dev/shm.
    (home / "containers.conf").write_text('[engine]\nlock_type = "file"\n')
    monkeypatch.setenv("CONTAINERS_CONF", str(home / "containers.conf"))
    (home / "shop").mkdir()
    (home / "shop/Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\n")
    (home / "bin").mkdir()
    options = f"--root {home}/images --runroot {home}/r --tmpdir {home}/tmp --storage-driver vfs --events-backend none"
    for program, words in (("podman", options), ("skopeo", "--insecure-policy")):
        path = shutil.which(program)
        assert path, f"install {program}"
        script = f'#!/bin/sh\nPATH="{os.environ["PATH"]}" HOME={home} exec {path} {words} "$@"\n'
        (home / "bin" / program).write_text(script)
        (home / "bin" / program).chmod(0o755)
    monkeypatch.setenv("PATH", str(home / "bin"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(home))
    monkeypatch.chdir(home)


def run(command: str) -> str:
    return subprocess.run(shlex.split(command), stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def read(text: str, nodes: dict[str, str], name: str | None = None) -> tuple[str, set[str]]:
    """Return the name and the CPUs of what a push would send."""
    source = find_source(text)
    with open_source(source) as content, open_archive(content, text) as archive:
        name, variants = choose_image(archive.images(), name or (source.stored and source.stored.name))
        variants = choose_variants(variants, nodes, partial=False)
        Packer(archive, Path.cwd()).pack(variants)
    return name, {each.platform["architecture"] for each in variants}


@pytest.mark.usefixtures("podman")
def test_an_image_of_podman_is_read_by_name_by_id_and_from_each_kind_of_export() -> None:
    identity = run("podman build --quiet --platform linux/amd64 -t shop shop")
    run("podman save --quiet -o docker.tar shop")
    run("podman save --quiet --format oci-archive -o oci.tar shop")
    run("podman save --quiet --format oci-dir -o layout shop")
    run("skopeo copy --quiet --dest-compress-format zstd docker-archive:docker.tar oci:copied:latest")
    for text in ("shop", "localhost/shop:latest", "docker.tar", "oci.tar", "layout"):
        assert read(text, PC) == ("shop:latest", {"amd64"})
    for text in (identity[:12], "copied"):
        assert read(text, PC, "shop:2") == ("shop:2", {"amd64"})
        with pytest.raises(ControlError, match="--name"):
            read(text, PC)


@pytest.mark.usefixtures("podman")
def test_the_advice_for_two_cpus_works_with_podman() -> None:
    run("podman build --quiet --platform linux/amd64,linux/arm64 -t shop:1 shop")
    with pytest.raises(ControlError) as refusal:
        read("shop:1", MIXED)
    advice = re.search(r"podman build .* --manifest", str(refusal.value))[0]
    run(f"{advice} shop:2 --quiet shop")
    assert read("shop:2", MIXED) == ("shop:2", {"amd64", "arm64"})
    assert read("shop:2", {"pi": "aarch64"}) == ("shop:2", {"arm64"})
