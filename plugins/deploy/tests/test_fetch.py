"""`kairos fetch`, with servers on loopback, and what `kairos deploy --from` takes from its directory."""

import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import tarfile

import pytest
from click.testing import CliRunner
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.container_images import archive_name, full_name
from kairos_deploy.facts import Facts
from kairos_deploy.fetch_command import fetch
from kairos_deploy.k3s_copies import K3sCopies
from kairos_deploy.k3s_supply import K3sSupply, choose_version
from kairos_deploy.kept_release import ClusterRelease
from kairos_deploy.machine import Machine
from kairos_deploy.new_config import Choices
from kairos_deploy.processes import DeployError, own_command
from kairos_deploy.shipping.plugins import Shipment
from kairos_deploy.ssh import Connection

from kairos_app.cli.token import new_cloud_config
from kairos_core import KairosError
from kairos_sdk.engine.cluster_versions import remember_version
from kairos_sdk.engine.release_directory import ReleaseDirectory
from kairos_sdk.engine.release_source import ReleaseSource
from kairos_testing.releases import served
from tests.samples import read_sample, require_sample

OLD, NEW = "v1.34.98+k3s1", "v1.34.99+k3s1"
PROGRAMS = {"amd64": "k3s", "arm64": "k3s-arm64"}


def tar_of(files, mode="w"):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode=mode) as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


class Home:
    """A computer that reaches a mirror of k3s, and has a release of Kairos."""

    def __init__(self, server, directory):
        self.server = server
        self.stick = directory / "stick"
        self.release = directory / "release"
        self.config = directory / "kairos.yaml"
        self.release.mkdir()
        lines = []
        for arch, program in PROGRAMS.items():
            for version in (OLD, NEW):
                for name in (program, f"k3s-airgap-images-{arch}.tar.zst"):
                    server.add(version, name, f"{name} {version}".encode(), f"sha256sum-{arch}.txt")
            archive = self.release / f"kairos-0.6.0-linux-{arch}.tar.gz"
            archive.write_bytes(tar_of({"kairos/BUILD": b"0.6.0-abc\n"}, "w:gz"))
            lines.append(f"{hashlib.sha256(archive.read_bytes()).hexdigest()}  {archive.name}\n")
        (self.release / "SHA256SUMS").write_text("".join(lines))
        self.configure()

    def configure(self, more="", url=None):
        install = f"k3s:\n  install:\n    version: {OLD}\n    url: {self.server.url if url is None else url}\n"
        self.config.write_text(f"{new_cloud_config(1)}\n{install}{more}")

    def follow_channel(self, stable):
        """Take the pin out of the cluster's file, and let the channel name a version."""
        channel = f"channel_url: {self.server.url}"
        self.config.write_text(self.config.read_text().replace(f"version: {OLD}", channel))
        self.server.files["/stable"] = stable.encode()

    def fetch(self, *words):
        options = [str(self.stick), f"--config={self.config}", f"--release={self.release}", *words]
        return CliRunner().invoke(fetch, options, catch_exceptions=False).output

    def check(self):
        subprocess.run(["sha256sum", "--check", "--strict", "--quiet", "SHA256SUMS"], cwd=self.stick, check=True)
        directory = ReleaseDirectory(self.stick)
        directory.verify()
        present = {each.relative_to(self.stick).as_posix() for each in self.stick.rglob("*") if each.is_file()}
        assert present == {*directory.listed, "SHA256SUMS"}
        assert all(re.fullmatch(r"[\w.+/-]+", name) for name in present), "FAT forbids such as a colon"
        return directory


@pytest.fixture
def home(tmp_path_factory, monkeypatch):
    tmp_path = tmp_path_factory.mktemp("h")  # Podman limits the length of its paths
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    with served() as server:
        yield Home(server, tmp_path)


def test_the_directory_gets_the_files_version_for_each_cpu_with_one_list_of_checksums(home):
    assert f"has Kairos and k3s {OLD} for amd64 and arm64 machines" in home.fetch("--arch=amd64", "--arch=aarch64")
    directory = home.check()
    for arch, program in PROGRAMS.items():
        names = (program, f"k3s-airgap-images-{arch}.tar.zst", f"sha256sum-{arch}.txt")
        assert {f"{OLD}/{name}" for name in names} | {f"kairos-0.6.0-linux-{arch}.tar.gz"} < set(directory.listed)


def test_the_command_prints_what_the_manual_shows(home):
    page = "docs/how-to/without-internet.md"
    _, _, directory, *options = read_sample(page)[0].split()
    printed = home.fetch(*options).replace(str(home.stick), directory)
    require_sample(page, printed.replace(own_command("deploy"), "kairos deploy"))


def test_a_later_run_keeps_the_cpus_and_deletes_nothing(home):
    home.fetch("--arch=arm64")
    home.fetch("--arch=amd64")
    home.fetch("--k3s-version", "1.34.99")
    directory = home.check()
    assert (directory.summary().version, directory.summary().architectures) == (NEW, ("amd64", "arm64"))
    assert {f"{version}/k3s-arm64" for version in (OLD, NEW)} < set(directory.listed)


def test_a_later_run_still_leaves_out_a_plugin(home, monkeypatch):
    dropped = []

    def add_plugins(archive, _, **options):
        dropped.append(set(options["dropped"]))
        return Shipment(archive)

    monkeypatch.setattr("kairos_deploy.kairos_supply.add_plugins", add_plugins)  # this release has no packages
    home.fetch("--arch=amd64", "--without-plugin=dht")
    home.fetch()
    assert dropped == [{"kairos-discovery-dht"}] * 2


def as_written_by_0_7_0(home):
    """Leave only the fields that this release knew in the summary."""
    file, checksums = home.stick / "kairos-fetch.json", home.stick / "SHA256SUMS"
    before = file.read_bytes()
    fields = {key: json.loads(before)[key] for key in ("engine", "version", "architectures", "images")}
    file.write_text(json.dumps(fields))
    old, new = (hashlib.sha256(each).hexdigest() for each in (before, file.read_bytes()))
    checksums.write_text(checksums.read_text().replace(old, new))


@pytest.mark.parametrize("is_released", [False, True])
def test_a_later_run_keeps_the_version_and_does_not_bring_back_a_deleted_one(home, is_released):
    home.fetch("--arch=arm64")
    home.fetch("--k3s-version", NEW)
    if is_released:
        as_written_by_0_7_0(home)
    shutil.rmtree(home.stick / OLD)
    for _ in range(2):
        home.fetch()
        assert (home.check().summary().version, (home.stick / OLD).exists()) == (NEW, False)


def test_a_later_run_needs_no_server_for_the_version_that_it_has(home):
    home.fetch("--arch=arm64")
    home.server.files.clear()
    assert f"has Kairos and k3s {OLD}" in home.fetch()


@pytest.mark.parametrize("work", ["add a CPU", "repair"])
def test_only_a_run_that_neither_adds_nor_repairs_follows_the_channel_and_never_back(home, work):
    home.follow_channel(OLD)
    home.fetch("--arch=arm64")
    home.follow_channel(NEW)
    if work == "repair":
        (home.stick / OLD / "k3s-arm64").unlink()
    home.fetch("--arch=arm64" if work == "repair" else "--arch=amd64")
    assert home.check().summary().version == OLD
    for stable in (NEW, OLD):
        home.follow_channel(stable)
        home.fetch("--arch=arm64")
        assert home.check().summary().version == NEW


def test_a_cluster_without_a_pin_follows_the_channel_after_an_upgrade_too(home):
    home.follow_channel(NEW)
    summary = ConfigFile.read(home.config).summary
    remember_version(summary.network, summary.network_id, OLD)
    home.fetch("--arch=arm64")
    assert home.check().summary().version == NEW


def test_a_blank_directory_gets_the_version_to_which_the_cluster_was_upgraded(home):
    summary = ConfigFile.read(home.config).summary
    remember_version(summary.network, summary.network_id, NEW)
    home.fetch("--arch=arm64")
    assert home.check().summary().version == NEW
    home.server.files["/stable"] = OLD.encode()
    printed = home.fetch("--k3s-version=stable", f"--k3s-channel-url={home.server.url}")
    assert f"the channel stable has {OLD}, which is older than the cluster's {NEW}" in printed


@pytest.mark.parametrize(("is_deployed", "version"), [(False, OLD), (True, NEW)])
def test_only_a_new_cluster_takes_a_directory_without_a_cluster_back_to_its_pin(home, is_deployed, version):
    options = [f"--release={home.release}", f"--k3s-url={home.server.url}", "--arch=arm64", "--k3s-version", NEW]
    CliRunner().invoke(fetch, [str(home.stick), *options], catch_exceptions=False)
    if is_deployed:
        ConfigFile.read(home.config).mark_deployed()
    home.fetch()
    assert home.check().summary().version == version


def test_a_run_without_the_images_fails_and_the_next_one_continues(home):
    path = "/v1.34.98%2Bk3s1/k3s-airgap-images-arm64.tar.zst"
    images = home.server.files.pop(path)
    with pytest.raises(KairosError, match=r"cannot download .*images.* 404"):
        home.fetch("--arch=arm64")
    with pytest.raises(KairosError, match="kairos fetch has not finished"):
        ReleaseDirectory(home.stick).verify()
    home.server.files[path] = images
    home.fetch("--arch=arm64")
    home.check()
    assert len(home.server.asked_for("k3s-arm64")) == 1


def test_a_run_repairs_what_is_damaged_and_downloads_nothing_else(home):
    home.fetch("--arch=arm64")
    (home.stick / OLD / "k3s-arm64").write_bytes(b"damaged")
    (home.stick / "kairos-0.6.0-linux-arm64.tar.gz").unlink()
    home.fetch()
    home.check()
    assert [len(home.server.asked_for(name)) for name in ("k3s-arm64", "arm64.tar.zst")] == [2, 1]


def test_a_run_that_reaches_no_server_leaves_a_complete_directory_usable(home):
    home.fetch("--arch=arm64")
    home.server.files.clear()
    with pytest.raises(KairosError, match="cannot download"):
        home.fetch("--k3s-version", NEW)
    assert home.check().summary().version == OLD


def test_the_checksums_of_a_release_are_not_overwritten(home):
    home.stick = home.release
    with pytest.raises(KairosError, match="has a SHA256SUMS that kairos fetch has not written"):
        home.fetch("--arch=arm64")


@pytest.mark.parametrize(
    ("given", "full"),
    [
        ("nginx", "docker.io/library/nginx:latest"),
        ("index.docker.io/nginx:1.29", "docker.io/library/nginx:1.29"),
        ("team/shop:V1", "docker.io/team/shop:V1"),
        ("localhost/shop:1", "localhost/shop:1"),
        ("registry:5000/a/b", "registry:5000/a/b:latest"),
        ("ghcr.io/kube-vip/kube-vip:v1.2.3", "ghcr.io/kube-vip/kube-vip:v1.2.3"),
    ],
)
def test_an_image_gets_the_name_that_a_kubelet_asks_for(given, full):
    assert full_name(given) == full


@pytest.mark.parametrize("name", ["", "--all", "Shop:1", "a b", "docker://nginx", f"nginx@sha256:{'0' * 64}"])
def test_a_bad_name_of_an_image_is_refused_before_any_download(home, name):
    with pytest.raises(DeployError, match=r"not a valid name|has a digest"):
        home.fetch("--arch=arm64", f"--image={name}")
    assert (home.server.asked, home.stick.exists()) == ([], False)


def test_images_whose_names_differ_only_in_case_or_registry_get_different_files():
    images = ("a.io/shop:v1", "a.io/shop:V1", "b.io/shop:v1", f"a.io/{'x' * 200}:1")
    names = {archive_name(each).lower() for each in images}
    assert (len(names), max(map(len, names)) <= 64) == (4, True)


def publish_image(server, repository, tag, arch):
    """Serve an image as a registry does. Source: the OCI distribution specification, "Pull"."""

    def blob(kind, content):
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        server.files[f"/v2/{repository}/blobs/{digest}"] = content
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": digest, "size": len(content)}

    layer = blob("layer.v1.tar", tar_of({"file": repository.encode()}))
    config = {"architecture": arch, "os": "linux", "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}}
    manifest = {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": blob("config.v1+json", json.dumps(config).encode()),
        "layers": [layer],
    }
    server.files["/v2/"] = b"{}"
    server.files[f"/v2/{repository}/manifests/{tag}"] = json.dumps(manifest).encode()
    server.content_types[f"/v2/{repository}/manifests/{tag}"] = manifest["mediaType"]


def install_only(program, home, monkeypatch):
    """Make this the only program on the PATH, with an empty store. Return the address of the lab's registry."""
    directory = home.config.parent
    registry = home.server.url.removeprefix("http://")
    settings = directory / ".config/containers"
    settings.mkdir(parents=True)
    (settings / "policy.json").write_text(json.dumps({"default": [{"type": "insecureAcceptAnything"}]}))
    (settings / "registries.conf").write_text(f'[[registry]]\nlocation = "{registry}"\ninsecure = true\n')
    store = f"--root {directory}/s --runroot {directory}/r --tmpdir {directory}/t --storage-driver vfs"
    options = f"{store} --events-backend none" if program == "podman" else ""
    variables = f'PATH="{os.environ["PATH"]}" HOME={directory} CONTAINERS_REGISTRIES_CONF={settings}/registries.conf'
    (settings / program).write_text(f'#!/bin/sh\n{variables} exec {shutil.which(program)} {options} "$@"\n')
    (settings / program).chmod(0o755)
    (settings / "sha256sum").symlink_to(shutil.which("sha256sum"))
    monkeypatch.setenv("PATH", str(settings))
    return registry


def names_in(archive):
    with tarfile.open(archive) as opened:
        return [name for image in json.load(opened.extractfile("manifest.json")) for name in image["RepoTags"]]


@pytest.mark.system
@pytest.mark.parametrize("program", ["skopeo", "podman"])
def test_the_image_of_kube_vip_and_the_named_ones_are_saved_for_the_right_cpu(home, monkeypatch, program):
    registry = install_only(program, home, monkeypatch)
    publish_image(home.server, "kube-vip", "v1", "arm64")
    publish_image(home.server, "shop", "1", "arm64")
    publish_image(home.server, "pc", "1", "amd64")
    home.configure(f"kubevip: {{eip: 192.168.1.110, image: '{registry}/kube-vip', version: v1}}\n")
    home.fetch("--arch=arm64", f"--image={registry}/shop:1")
    saved = [names_in(each) for each in home.check().images("arm64")]
    assert saved == [[f"{registry}/kube-vip:v1"], [f"{registry}/shop:1"]]

    for name, reason in (("pc:1", "the image is only for amd64"), ("typo:1", f"{program}: .*(404|unknown)")):
        with pytest.raises(DeployError, match=reason):
            home.fetch(f"--image={registry}/{name}")
    home.server.asked.clear()
    home.fetch("--k3s-version", NEW)
    assert (len(home.check().images("arm64")), home.server.asked_for("/manifests/1")) == (2, [])
    home.fetch(f"--image={registry}/shop:1")
    assert home.server.asked_for("/manifests/1"), "the tag may have moved"

    if program == "podman":
        del home.server.files["/v2/shop/manifests/1"]
        assert "this is podman's own copy" in home.fetch(f"--image={registry}/shop:1")


@pytest.fixture
def registry(home, monkeypatch):
    return install_only("skopeo", home, monkeypatch)


def images_in(home):
    directory = home.check()
    return {arch: [names_in(each)[0].partition("/")[2] for each in directory.images(arch)] for arch in PROGRAMS}


@pytest.mark.system
@pytest.mark.parametrize("has_index", [False, True])
def test_an_image_for_one_cpu_is_saved_for_that_one_and_not_asked_for_again(home, registry, has_index):
    publish_image(home.server, "sensor", "1", "arm64")
    if has_index:
        list_cpus(home.server, "/v2/sensor/manifests", "1", "arm64")
    printed = home.fetch("--arch=amd64", "--arch=arm64", f"--image={registry}/sensor:1")
    assert "sensor:1 does not exist for amd64" in printed
    home.server.asked.clear()
    home.fetch()
    assert (images_in(home), home.server.asked) == ({"amd64": [], "arm64": ["sensor:1"]}, [])


def list_cpus(server, manifests, tag, arch):
    """Let a tag name an index whose only entry is its image."""
    content, kind = server.files[f"{manifests}/{tag}"], server.content_types[f"{manifests}/{tag}"]
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    entry = {
        "mediaType": kind,
        "digest": digest,
        "size": len(content),
        "platform": {"architecture": arch, "os": "linux"},
    }
    index = {"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": [entry]}
    server.files |= {f"{manifests}/{digest}": content, f"{manifests}/{tag}": json.dumps(index).encode()}
    server.content_types |= {f"{manifests}/{digest}": kind, f"{manifests}/{tag}": index["mediaType"]}


@pytest.mark.system
def test_an_image_that_is_gone_does_not_block_the_directory(home, registry):
    for tag in "123":
        publish_image(home.server, "shop", tag, "arm64")
    home.fetch("--arch=arm64", f"--image={registry}/shop:1", f"--image={registry}/shop:2")
    as_written_by_0_7_0(home)
    deleted, damaged = home.check().images("arm64")
    deleted.unlink()
    damaged.write_text("damaged")
    del home.server.files["/v2/shop/manifests/2"]
    printed = home.fetch("--arch=amd64")
    assert f"Leaving out {registry}/shop:1" in printed
    assert f"Warning: cannot get the image {registry}/shop:2 for arm64" in printed
    damaged.unlink()
    assert images_in(home) == {"amd64": [], "arm64": []}

    with pytest.raises(DeployError, match="typo:1"):
        home.fetch(f"--image={registry}/shop:3", f"--image={registry}/typo:1")
    assert (images_in(home)["arm64"], home.check().summary().images) == (["shop:3"], (f"{registry}/shop:3",))


@pytest.mark.system
def test_a_run_that_adds_an_image_does_not_follow_the_channel(home, registry):
    publish_image(home.server, "shop", "1", "arm64")
    home.follow_channel(OLD)
    home.fetch("--arch=arm64")
    home.follow_channel(NEW)
    for version in (OLD, NEW):  # the second run adds nothing
        home.fetch(f"--image={registry}/shop:1")
        assert home.check().summary().version == version


@pytest.mark.system
def test_a_named_image_is_downloaded_again_after_an_interrupted_run(home, registry):
    publish_image(home.server, "shop", "1", "arm64")
    home.fetch("--arch=arm64", f"--image={registry}/shop:1")
    del home.server.files["/v1.34.99%2Bk3s1/k3s-airgap-images-arm64.tar.zst"]
    with pytest.raises(KairosError, match="cannot download"):
        home.fetch("--k3s-version", NEW)
    home.server.asked.clear()
    home.fetch(f"--image={registry}/shop:1")
    assert home.server.asked_for("/manifests/1")


class Remote(Connection):
    """A login to a machine that can download k3s, and whose copy of k3s reports the version in that file."""

    def __init__(self, directory):
        super().__init__("node", directory / "socket")
        self.files = {}

    async def upload(self, content, path):
        self.files[path.rpartition("/")[2]] = content.read_text(errors="replace")

    async def step(self, name, *arguments, timeout=0):
        if name == "staged_k3s":
            return [("k3s", self.files[arguments[0]].split()[1])]
        return [("has", "download")]


@pytest.fixture
def machine(tmp_path):
    machine = Machine(Remote(tmp_path), 4)
    machine.facts = Facts([("machine", "aarch64")])
    return machine


def choices_for(directory):
    return Choices(source=ReleaseSource(str(directory), directory))


async def stage(home, machine, choices):
    return await copy_k3s(K3sSupply(ConfigFile.read(home.config), choices, always_bring=False), machine)


async def copy_k3s(supply, machine):
    copies = K3sCopies()
    is_copied = await supply.stage(machine, copies)
    await copies.wait(machine)
    return is_copied


@pytest.fixture
def fetched(home):
    home.fetch("--arch=arm64")
    return home


async def test_deploy_takes_the_version_and_the_images_from_the_directory(fetched, machine):
    choices = choices_for(fetched.stick)
    assert await choose_version([machine], choices, None) == OLD
    assert await stage(fetched, machine, choices)
    assert list(machine.ssh.files) == ["k3s-arm64", "sha256sum-arm64.txt", "k3s-airgap-images-arm64.tar.zst"]


async def test_deploy_refuses_a_plain_directory_with_an_unknown_or_another_version(home, machine):
    home.stick.mkdir()
    (home.stick / "k3s-arm64").write_text(f"k3s {NEW}")
    with pytest.raises(DeployError, match="Add --k3s-version"):
        await choose_version([machine], choices_for(home.stick), None)
    with pytest.raises(DeployError, match=re.escape(f"is k3s {NEW}, not {OLD}")):
        await stage(home, machine, choices_for(home.stick))


@pytest.mark.integration
@pytest.mark.parametrize("has_images", [True, False])
async def test_a_machine_that_reaches_a_mirror_gets_the_mirrors_images(home, machine, has_images):
    if not has_images:
        del home.server.files["/v1.34.98%2Bk3s1/k3s-airgap-images-arm64.tar.zst"]
    assert await stage(home, machine, Choices()) is has_images
    assert ("k3s-airgap-images-arm64.tar.zst" in machine.ssh.files) is has_images


@pytest.mark.parametrize(
    ("files", "is_copied"),
    [({"arm64": ["k3s", "images.tar.zst"]}, False), ({"arm64": ["k3s"]}, True), ({"amd64": ["images.tar"]}, True)],
)
async def test_deploy_copies_k3s_only_if_the_cluster_lacks_it_for_that_cpu(fetched, machine, files, is_copied):
    config = ConfigFile.read(fetched.config)
    supply = K3sSupply(config, choices_for(fetched.stick), always_bring=False, cluster=ClusterRelease(OLD, files))
    assert (await copy_k3s(supply, machine), bool(machine.ssh.files), bool(supply.brought)) == (is_copied,) * 3
