"""A new build of an image reaches containerd and stays there, by the rules of each k3s since 1.34."""

import os
import platform

import pytest
from kairos_engine_k3s.installer import Installer
from kairos_engine_k3s.launch import HOME
from kairos_engine_k3s.release import assets_of
from kairos_engine_k3s.settings import Install

from kairos_sdk.service.installed_files import Disk

VERSIONS = ("v1.34.1+k3s1", "v1.34.2+k3s1", "v1.34.3+k3s1")
SHOP = "image-shop-1.2-1a2b3c4d.tar"

RULES = {
    "up to 1.36.2": lambda file, size, time: file.st_size != size and file.st_mtime > time,
    "1.36.3": lambda file, size, time: file.st_size != size or file.st_mtime > time,
    "later": lambda file, size, time: file.st_size != size or int(file.st_mtime) != time,
}
"""When k3s imports a path that its cache has. Source: k3s, pkg/agent/containerd/watcher.go."""


class Node:
    """Kairos' installer, and the imports of a k3s. All builds of the image have the same size."""

    def __init__(self, directory, is_changed):
        self.source = directory / "stick"
        self.source.mkdir()
        self.disk = Disk(HOME, directory)
        self.disk.remember(data_directory="/data")
        self.installer = Installer(Install(source=self.source), self.disk)
        self.imports = self.disk.path("/data/agent/images")
        self.is_changed = is_changed
        self.cache = {}

    async def upgrade(self, version, build):
        files = {"k3s": self.source.with_name("new-k3s"), SHOP: self.source.with_name("new-image")}
        files["k3s"].write_text(f"#!/bin/sh\necho k3s version {version}\n")
        files[SHOP].write_text(build)
        await self.installer.upgrader.stage(version, files)
        await self.installer.upgrader.switch(version)

    async def start(self):
        """Return the builds that k3s imports, in its order."""
        await self.installer.provide_images("/data")
        files = {each: each.stat() for each in sorted(self.imports.glob("[!.]*"))}
        new = [each for each, now in files.items() if each not in self.cache or self.is_changed(now, *self.cache[each])]
        self.cache = {each: (now.st_size, int(now.st_mtime)) for each, now in files.items()}
        return [each.read_text() for each in new]


@pytest.fixture(params=RULES)
def node(tmp_path, request):
    return Node(tmp_path, RULES[request.param])


@pytest.mark.parametrize("name", [SHOP, assets_of(platform.machine()).images[0]])
async def test_each_build_in_the_install_directory_is_imported_once(node, name):
    for build in "abca":
        (node.source / name).write_text(build)
        assert (await node.start(), await node.start(), len(node.cache)) == ([build], [], 1)


@pytest.mark.parametrize("versions", [VERSIONS, VERSIONS[:1] * 3])
async def test_each_build_that_an_upgrade_brings_is_imported_once(node, versions):
    for version, build in zip(versions, "aba", strict=True):
        await node.upgrade(version, build)
        assert (await node.start(), await node.start(), len(node.cache)) == ([build], [], 1)


async def test_a_copy_from_0_7_0_is_kept_and_does_not_bring_back_its_build(node):
    node.imports.mkdir(parents=True)
    for file in (node.source / SHOP, node.imports / f"kairos-{SHOP}"):
        file.write_text("a")
        os.utime(file, (1e9 + 0.5, 1e9 + 0.5))
    node.disk.remember(running="this")
    assert (await node.start(), node.disk.state().running) == (["a"], "this")
    await node.upgrade(VERSIONS[0], "b")
    assert (await node.start(), await node.start()) == (["b"], [])
