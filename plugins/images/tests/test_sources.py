"""Finding the image that a user means. Scripts stand for Docker, whose daemon cannot run in a test."""

import os
import subprocess
import sys

import pytest
from kairos_images.cli import scratch
from kairos_images.cli.archive import open_archive
from kairos_images.cli.sources import find_source, open_source

from kairos_core import ControlError
from kairos_testing.images import oci_archive

PROGRAM = """#!/bin/sh
for last; do :; done
case "$1 $last" in
"image {known}") echo "{identity}|2026-01-02T03:04:05Z" ;;
"save {known}") printf %s "$0 $*" ;;
*) echo "a warning" >&2; echo "Error: No such image: $last" >&2; exit 1 ;;
esac
"""


@pytest.fixture
def install(tmp_path, monkeypatch):
    (tmp_path / "bin").mkdir()
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.chdir(tmp_path)

    def install(program, known="shop:latest", identity="1" * 64, script=PROGRAM):
        (tmp_path / "bin" / program).write_text(script.format(known=known, identity=identity))
        (tmp_path / "bin" / program).chmod(0o755)

    return install


def saved(source):
    with open_source(source) as file:
        return file.read().decode().partition("/bin/")[2]


def test_an_image_that_docker_lacks_comes_from_podman(install):
    install("docker")
    install("podman", "localhost:5000/shop:latest")
    source = find_source("localhost:5000/shop")
    assert source.description == "Podman's image localhost:5000/shop:latest (ID 111111111111, built 2026-01-02 03:04)"
    assert (saved(source), source.stored.name) == ("podman save -- localhost:5000/shop:latest", "shop:latest")


def test_a_missing_image_is_reported_with_each_place_that_was_searched(install):
    install("docker")
    with pytest.raises(
        ControlError, match=r"no file 'shop.tar'; docker says: Error: No such .*; podman is not install"
    ):
        find_source("shop.tar")


def test_two_images_of_one_name_need_a_choice(install):
    install("docker", identity="sha256:" + "2" * 64)
    install("podman")
    with pytest.raises(ControlError, match=r"ID 2222.* and Podman's .*ID 1111.*--from docker or --from podman"):
        find_source("shop")
    assert saved(find_source("shop", "docker")) == "docker save -- shop:latest"
    install("docker", identity="sha256:" + "1" * 64)
    assert saved("shop") == "podman save -- shop:latest"


def test_a_file_with_the_name_of_an_image_needs_a_choice(install, tmp_path):
    install("docker")
    (tmp_path / "shop").write_text("/bin/the file")
    with pytest.raises(ControlError, match="--from file or --from docker"):
        find_source("shop")
    assert saved(find_source("shop", "file")) == saved("./shop") == "the file"
    assert saved(find_source("shop", "docker")) == "docker save -- shop:latest"


def test_the_directory_with_the_source_code_does_not_hide_the_image(install, tmp_path):
    install("docker")
    (tmp_path / "shop").mkdir()
    assert saved("shop") == "docker save -- shop:latest"
    with pytest.raises(ControlError, match="is not an OCI directory"):
        find_source("./shop")


@pytest.mark.parametrize("text", ["9dace2dc649a", "sha256:" + "9" * 64, "shop@sha256:" + "9" * 64])
def test_an_image_is_found_by_its_id_or_digest_and_has_no_name_then(install, text):
    install("docker", text)
    assert (saved(text), find_source(text).stored.name) == (f"docker save -- {text}", None)


def test_a_program_that_cannot_be_asked_is_named(install):
    install("docker", script="#!/bin/sh\necho Cannot connect to the Docker daemon >&2; exit 1")
    install("podman")
    assert find_source("shop").notes == ("Not searched: docker says: Cannot connect to the Docker daemon",)


def test_a_failed_save_is_reported_in_the_words_of_the_program(install):
    install("docker", script=PROGRAM.replace('printf %s "$0 $*"', "echo no space left >&2; exit 1"))
    reason = "`docker save` has failed: no space left"
    with pytest.raises(ControlError, match=reason), open_source("shop") as file, open_archive(file, "shop"):
        pass


def test_temporary_files_are_in_the_cache_and_those_of_a_killed_push_are_deleted(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    abandoned = tmp_path / "kairos/image-push/old"
    abandoned.mkdir(parents=True)
    os.utime(abandoned, (0, 0))
    with scratch.scratch_directory() as first, scratch.scratch_directory() as second:
        assert set(abandoned.parent.iterdir()) == {first, second}
    assert not list(abandoned.parent.iterdir())


def test_a_push_works_without_a_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", "/dev/null")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with scratch.scratch_directory() as directory:
        assert directory.parent == tmp_path


def test_no_room_for_temporary_files_gives_one_error_with_the_directory(tmp_path):
    code = """
import resource, sys
from kairos_core import ControlError
from kairos_images.cli.archive import open_archive
resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, 100_000))
try:
    with open_archive(sys.stdin.buffer, "it"):
        pass
except ControlError as error:
    sys.exit(str(error))
"""
    archive = oci_archive("shop:1", [{"/file": bytes(200_000)}])
    environment = os.environ | {"XDG_CACHE_HOME": str(tmp_path)}
    done = subprocess.run(
        [sys.executable, "-c", code], input=archive, env=environment, capture_output=True, check=False
    )
    [line] = done.stderr.decode().splitlines()
    assert f"no room for temporary files in {tmp_path}/kairos/image-push" in line
    assert not list(tmp_path.glob("kairos/image-push/*"))


def test_a_snap_that_cannot_write_to_inherited_files_still_reports_its_error(install):
    noise = "i=0; while [ $i -lt 20000 ]; do echo a warning >&2; i=$((i+1)); done"  # more than a pipe holds
    snap = f"[ -p /dev/stdout ] && [ -p /dev/stderr ] || exit 1; {noise}; echo no space left >&2; exit 1"
    install("docker", script=PROGRAM.replace('printf %s "$0 $*"', snap))
    with pytest.raises(ControlError, match="no space left"), open_source("shop") as file, open_archive(file, "shop"):
        pass


def test_an_archive_that_powershell_has_turned_into_text_is_recognized(tmp_path):
    (tmp_path / "shop.tar").write_bytes(oci_archive("shop:1", [{"/page": b"shop"}]).decode("cp437").encode("utf-16"))
    advice = "docker save --output"
    with (
        pytest.raises(ControlError, match=advice),
        (tmp_path / "shop.tar").open("rb") as file,
        open_archive(file, "it"),
    ):
        pass
