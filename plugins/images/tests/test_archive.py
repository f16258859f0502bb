"""Reading archives of images, and packing them into the files that nodes serve."""

import bz2
import gzip
import hashlib
import io
import json
import lzma
import random
import subprocess
import tarfile
import tempfile
import tracemalloc
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st
from kairos_images.cli import spool
from kairos_images.cli.archive import open_archive
from kairos_images.cli.packing import BLOCK, Packer, compress
from kairos_images.cli.sources import choose_image, choose_variants

from kairos_core import ControlError
from kairos_testing.images import oci_archive

PC, MIXED = {"pc": "x86_64"}, {"pc": "x86_64", "pi": "aarch64"}
OCI = oci_archive("ghcr.io/acme/shop:1", [{"/base": b"base"}, {"/app": b"app"}], cpus=["amd64", "arm64"])
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=5), inner, max_size=2),
    max_leaves=4,
)


@pytest.fixture(autouse=True)
def own_cache(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.getbasetemp()))


def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()


def tar(members):
    """Return an archive. A member is bytes, the target of a symbolic link as a Path, or a JSON document."""
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as archive:
        for name, content in members.items():
            entry, data = tarfile.TarInfo(name), b""
            if isinstance(content, Path):
                entry.type, entry.linkname = tarfile.SYMTYPE, str(content)
            else:
                data = content if isinstance(content, bytes) else json.dumps(content).encode()
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return output.getvalue()


def members_of(data):
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return {each.name: archive.extractfile(each).read() for each in archive if each.isfile()}


def docker_members(*layers, tags=("shop:1",)):
    """Return the members that `podman save` writes, and Docker before version 25."""
    files = {f"{number}/layer.tar": layer for number, layer in enumerate(layers)}
    config = {"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": list(map(digest, layers))}}
    manifest = [{"Config": "config.json", "RepoTags": list(tags), "Layers": list(files)}]
    return {**files, "config.json": config, "manifest.json": manifest}


def add_blob(members, document):
    data = json.dumps(document).encode()
    members["blobs/" + digest(data).replace(":", "/")] = data
    return {"digest": digest(data)}


def pack(data, name=None, nodes=PC, *, partial=False):
    """Return the name and the files by digest, as `kairos image push` makes them."""
    content = io.BytesIO(data) if isinstance(data, bytes) else data
    with tempfile.TemporaryDirectory() as directory, open_archive(content, "shop.tar") as archive:
        name, variants = choose_image(archive.images(), name)
        files = Packer(archive, Path(directory)).pack(choose_variants(variants, nodes, partial=partial))
        return name, {f"sha256:{blob.digest}": Path(directory, blob.digest).read_bytes() for blob in files}


def unpack(files):
    """Follow the index as containerd does. Return the uncompressed layers for each CPU."""

    def read(descriptor):
        data = files[descriptor["digest"]]
        assert (digest(data), len(data)) == (descriptor["digest"], descriptor["size"])
        return data

    found = {}
    for entry in json.loads(next(iter(files.values())))["manifests"]:
        manifest = json.loads(read(entry))
        layers = [gzip.decompress(read(each)) for each in manifest["layers"]]
        assert list(map(digest, layers)) == list(json.loads(read(manifest["config"]))["rootfs"]["diff_ids"])
        found[entry["platform"]["architecture"]] = layers
    return found


@seed(1)
@given(st.lists(st.binary(max_size=50).map(b"tar".__add__), max_size=4), st.booleans())
def test_the_layers_of_an_archive_arrive_unchanged(layers, is_compressed):
    data = tar(docker_members(*layers))
    name, files = pack(gzip.compress(data) if is_compressed else data)
    assert (name, unpack(files)) == ("shop:1", {"amd64": layers})


@seed(2)
@given(st.randoms(use_true_random=True))
def test_a_damaged_archive_is_refused_or_gives_the_same_image(generator):
    data, expected = bytearray(OCI), pack(OCI, "shop:1", MIXED)
    for _ in range(generator.randint(0, 3)):
        data[generator.choice([at for at, byte in enumerate(OCI) if byte])] = generator.randrange(256)
    end = generator.choice([len(data), generator.randrange(len(data))])
    with suppress(ControlError):
        assert pack(bytes(data[:end]), "shop:1", MIXED) == expected


def replace_part(draw, document):
    if not (document and isinstance(document, dict | list)) or draw(st.integers(0, 4)) == 4:
        return draw(JSON)
    document = document.copy()
    key = draw(st.sampled_from(list(document) if isinstance(document, dict) else range(len(document))))
    document[key] = replace_part(draw, document[key])
    return document


@seed(3)
@given(st.data(), st.sampled_from(["config", "manifest", "index", "docker"]))
def test_a_malformed_document_is_refused_or_gives_a_valid_image(data, target):
    def change(name, document):
        return replace_part(data.draw, document) if name == target else document

    members = docker_members(b"layer")
    members["manifest.json"] = change("docker", members["manifest.json"])
    if target != "docker":
        members["blobs/" + digest(b"layer").replace(":", "/")] = b"layer"
        config = add_blob(members, change("config", members["config.json"]))
        layers = [{"digest": digest(b"layer"), "mediaType": "application/vnd.oci.image.layer.v1.tar"}]
        manifest = add_blob(members, change("manifest", {"config": config, "layers": layers}))
        notes = {"io.containerd.image.name": "shop:1"}
        members["index.json"] = change("index", {"manifests": [manifest | {"annotations": notes}]})
    with suppress(ControlError):
        assert unpack(pack(tar(members), "shop:1")[1]) == {"amd64": [b"layer"]}


def test_only_the_cpus_of_the_nodes_are_packed():
    assert pack(OCI)[0] == "acme/shop:1"
    assert list(unpack(pack(OCI)[1])) == ["amd64"]
    assert list(unpack(pack(OCI, nodes=MIXED)[1])) == ["amd64", "arm64"]


def test_a_missing_cpu_is_refused_with_the_option_for_the_build():
    data = tar(docker_members(b"layer"))
    with pytest.raises(ControlError, match=r"pi needs linux/arm64.*--platform linux/amd64,linux/arm64.*--partial"):
        pack(data, nodes=MIXED)
    assert list(unpack(pack(data, nodes=MIXED, partial=True)[1])) == ["amd64"]
    with pytest.raises(ControlError, match=r"--platform linux/arm64$"):
        pack(data, nodes={"pi": "aarch64"}, partial=True)


def test_attestations_and_platforms_that_docker_has_not_pulled_are_left_out():
    members = members_of(OCI)
    layers = [{"digest": digest(b"statement"), "mediaType": "application/vnd.in-toto+json"}]
    attestation = add_blob(members, {"config": add_blob(members, {}), "layers": layers})
    entries = [*json.loads(members["index.json"])["manifests"], attestation, {"digest": digest(b"absent")}]
    members["index.json"] = {"manifests": [add_blob(members, {"manifests": entries})]}
    assert pack(tar(members), "shop:1") == pack(OCI, "shop:1")


def test_a_platform_whose_layers_docker_has_not_pulled_is_missing_and_not_damaged():
    members = members_of(OCI)
    layers = [{"digest": digest(b"absent"), "mediaType": "application/vnd.oci.image.layer.v1.tar"}]
    config = add_blob(members, {"os": "linux", "architecture": "s390x", "rootfs": {"diff_ids": [digest(b"absent")]}})
    entries = [*json.loads(members["index.json"])["manifests"], add_blob(members, {"config": config, "layers": layers})]
    members["index.json"] = {"manifests": [add_blob(members, {"manifests": entries})]}
    with pytest.raises(ControlError, match="mainframe needs linux/s390x"):
        pack(tar(members), "shop:1", PC | {"mainframe": "s390x"})


def test_an_index_that_repeats_its_entries_is_read_once():
    members = members_of(OCI)
    [entry] = json.loads(members["index.json"])["manifests"]
    for _ in range(20):
        entry = add_blob(members, {"manifests": [entry] * 10})
    assert pack(tar(members | {"index.json": {"manifests": [entry]}}), "shop:1") == pack(OCI, "shop:1")


@pytest.mark.parametrize("tags", [(), ("Shop:1",), (f"shop@{digest(b'')}",)], ids=["none", "invalid", "digest"])
def test_an_image_without_a_valid_name_needs_one(tags):
    data = tar(docker_members(b"layer", tags=tags))
    with pytest.raises(ControlError, match="--name shop:1"):
        pack(data)
    assert pack(data, "shop:1")[0] == "shop:1"


def test_one_of_several_images_must_be_chosen():
    data = tar(docker_members(b"layer", tags=["docker.io/library/shop:1", "localhost/shop:2"]))
    with pytest.raises(ControlError, match=r"several images \(shop:1, shop:2\)"):
        pack(data)
    assert pack(data, "shop:2")[0] == "shop:2"


def two_images(*names):
    first, second = (members_of(oci_archive(names[n], [{"/app": bytes([n])}], cpus=["amd64"])) for n in (0, 1))
    entries = [json.loads(each["index.json"])["manifests"][0] for each in (first, second)]
    return tar(first | second | {"index.json": {"manifests": entries}})


@pytest.mark.parametrize("names", [("", ""), ("localhost/shop:2", "docker.io/library/shop:2")])
def test_two_images_without_different_names_are_not_taken_for_one(names):
    with pytest.raises(ControlError, match="Save only one"):
        pack(two_images(*names), "shop:2")


def test_of_images_that_have_only_tags_the_one_with_the_tag_of_the_name_is_taken():
    assert pack(two_images("1", "2"), "shop:2") == pack(two_images("shop:1", "shop:2"), "shop:2")
    with pytest.raises(ControlError, match=r"several images \(NAME:1, NAME:2\)"):
        pack(two_images("1", "2"), "shop:3")


def test_too_many_layers_are_refused():
    with pytest.raises(ControlError, match="fewer layers"):
        pack(tar(docker_members(*[b"layer"] * 118)))


def test_a_link_leads_to_another_layer_but_never_out_of_the_archive(tmp_path):
    members = docker_members(b"layer", b"layer")
    assert unpack(pack(tar(members | {"1/layer.tar": Path("../0/layer.tar")}))[1]) == {"amd64": [b"layer"] * 2}
    (tmp_path / "outside").write_bytes(b"layer")
    for target in (tmp_path / "outside", Path("layer.tar")):
        with pytest.raises(ControlError, match="not a valid archive"):
            pack(tar(members | {"1/layer.tar": target}))


def test_a_compressed_layer_is_kept_as_it_is():
    layer = gzip.compress(b"layer")
    assert layer in pack(tar(docker_members(b"layer") | {"0/layer.tar": layer}))[1].values()


def test_compression_does_not_depend_on_the_number_of_cpus(monkeypatch):
    blocks, results = [bytes(BLOCK), random.Random(1).randbytes(BLOCK), bytes(BLOCK), b"end"], set()
    for count in (1, 8):
        monkeypatch.setattr("os.cpu_count", lambda count=count: count)
        results.add(b"".join(compress(blocks)))
    [result] = results
    assert gzip.decompress(result) == b"".join(blocks)
    assert len(result) < 1.02 * BLOCK


class Pipe(io.BytesIO):
    def seekable(self):
        return False

    def seek(self, *_):
        raise io.UnsupportedOperation


def zstd(data):
    return subprocess.run(["zstd"], input=data, capture_output=True, check=True).stdout


@pytest.mark.parametrize("squeeze", [bytes, gzip.compress, bz2.compress, lzma.compress, zstd])
def test_a_compressed_archive_and_a_pipe_give_the_same_image_unless_they_are_cut(squeeze):
    original = tar(docker_members(random.Random(1).randbytes(3 * BLOCK // 2)))
    data = squeeze(original)
    pipe = Pipe(data)
    assert pack(data) == pack(pipe) == pack(original)
    assert pipe.read() == b""
    with pytest.raises(ControlError, match="not a valid archive"):
        pack(Pipe(data[: len(data) // 2]))


def test_an_oci_directory_gives_the_same_image_even_if_its_files_are_links(tmp_path):
    layout = tmp_path / "layout"
    (layout / "blobs/sha256").mkdir(parents=True)
    for number, (name, data) in enumerate(members_of(OCI).items()):
        (tmp_path / str(number)).write_bytes(data)
        (layout / name).symlink_to(tmp_path / str(number))
    assert pack(layout) == pack(OCI)
    max((layout / "blobs/sha256").iterdir(), key=lambda file: file.stat().st_size).write_bytes(b"a secret")
    with pytest.raises(ControlError, match="is damaged"):
        pack(layout)


def test_a_path_in_an_oci_directory_never_leads_out_of_it(tmp_path):
    (tmp_path / "layout/blobs").mkdir(parents=True)
    (tmp_path / "outside").write_text("not JSON")
    (tmp_path / "layout/index.json").write_text(json.dumps({"manifests": [{"digest": "..:../outside"}]}))
    with pytest.raises(ControlError, match="has no image"):
        pack(tmp_path / "layout")


def large_config(entries, tags):
    members = docker_members(b"layer", tags=[f"shop:{number}" for number in range(tags)])
    members["config.json"]["comment"] = "x" * 4_000_000
    members["manifest.json"] *= entries
    return gzip.compress(tar(members), 1)


def long_name():
    header = tarfile.TarInfo("x")
    header.type = tarfile.GNUTYPE_LONGNAME
    header.size = 600 << 20
    return gzip.compress(header.tobuf(tarfile.GNU_FORMAT)) + gzip.compress(bytes(1 << 20)) * 601


ODD = {
    "a long name": (long_name, "headers are too large"),
    "zeros": (lambda: gzip.compress(bytes(1 << 20)) * 2000, "neither index.json nor manifest.json"),
    "many tags": (lambda: large_config(1, 500), r"several images \(shop:0, .{,100}\)"),
    "more tags": (lambda: large_config(1, 20_000), "more than 10000 images"),
    "many images": (lambda: large_config(500, 1), "too many or too large"),
    "nothing": (bytes, "empty file"),
}


@pytest.mark.parametrize("case", ODD)
def test_a_small_odd_archive_is_refused_in_little_memory(case):
    make, reason = ODD[case]
    data = make()
    tracemalloc.start()
    try:
        with pytest.raises(ControlError, match=reason):
            pack(data)
        assert tracemalloc.get_traced_memory()[1] < 64 << 20
    finally:
        tracemalloc.stop()


def test_a_file_that_expands_too_much_is_refused_and_the_advice_works(monkeypatch):
    monkeypatch.setattr(spool, "ANY_RATIO", BLOCK)
    data = tar(docker_members(bytes(8 * BLOCK)))
    with pytest.raises(ControlError, match="Decompress it first"):
        pack(gzip.compress(data))
    assert pack(Pipe(data))[0] == "shop:1"
