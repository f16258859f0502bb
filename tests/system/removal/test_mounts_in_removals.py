"""The engines, a purge and the deployment's script meet real mounts, and files of others, in their directories."""

import sys
from typing import NamedTuple

import pytest
from kairos_deploy.ssh import remote_functions

from kairos_testing.lab import Lab

pytestmark = pytest.mark.system

NAS = "/var/lib/nas"
ROOT = "/var/lib/a root"  # the mount table escapes the space

_FUNCTIONS = f"""set -e; mkdir -p '{ROOT}'; cd '{ROOT}'
add() {{ for file in "$@"; do mkdir -p "${{file%/*}}"; echo content >"$file"; done; }}
nas() {{ mkdir -p "$1"; mount --rbind {NAS} "$1"; }}
disk() {{ mkdir -p "$1"; mount -t tmpfs disk "$1"; }}
program() {{ path=usr/local/bin/$1; add $path; printf '#!/bin/sh\\n%s\\n' "$2" >$path; chmod +x $path; }}
"""

_IMPORTS = f"""
from asyncio import run
from pathlib import Path
from kairos_sdk.service.installed_files import Disk
root = Path({ROOT!r})
"""


class Removal(NamedTuple):
    setup: str
    code: str
    kubelet: str
    key: str
    inside: str  # a place in the engine's directories where the user may mount something


# The two scripts delete what the real resets do, and take no care of mounts, like their older releases.
K3S = Removal(
    "add var/lib/rancher/k3s/data/current",
    "from kairos_engine_k3s.teardown import tear_down; run(tear_down(root, '/var/lib/rancher/k3s'))",
    "var/lib/kubelet",
    "var/lib/rancher/k3s/server/tls/server-ca.key",
    "var/lib/rancher/k3s/server/db/snapshots",
)
K0S = Removal(
    """program k0s 'rm -rf "${2#*=}"'""",
    "from kairos_engine_k0s.teardown import HOME, tear_down\n"
    "run(tear_down(Disk(HOME, root), f'{root}/usr/local/bin/k0s', '/var/lib/k0s'))",
    "var/lib/k0s/kubelet",
    "var/lib/k0s/pki/ca.key",
    "var/lib/k0s/images",
)
K0S_WITH_ROOT_DIR = K0S._replace(
    code="from kairos_engine_k0s.teardown import HOME, Launch, record_kubelet\n"
    "record_kubelet(Disk(HOME, root), Launch('k0sworker', ('worker', '--kubelet-root-dir=/var/lib/kubelet'), {}))\n"
    + K0S.code,
    kubelet="var/lib/kubelet",
    key="var/lib/kubelet/pki/kubelet-client-current.pem",
)
KUBEADM = Removal(
    "add var/lib/kairos/engine_kubeadm/membership.json\n"
    f"""program kubeadm 'cd "{ROOT}" && rm -rf var/lib/kubelet/* etc/kubernetes/pki/* etc/kubernetes/manifests/*'""",
    "from kairos_engine_kubeadm.bootstrap import Bootstrap, KubeadmSettings, paths\n"
    "run(Bootstrap(Disk(paths.HOME, root), KubeadmSettings()).erase())",
    "var/lib/kubelet",
    "etc/kubernetes/pki/ca.key",
    "etc/kubernetes/pki/company",
)
each_engine = pytest.mark.parametrize("engine", [K3S, K0S, KUBEADM], ids=["k3s", "k0s", "kubeadm"])


@pytest.fixture
async def machine():
    """A machine with a NAS, which has a second mount inside. After the test, both must have their files."""
    async with Lab(1) as lab:
        [machine] = lab.machines
        await sh(machine, f"add {NAS}/photo; nas {NAS}; mount --make-shared {NAS}; disk {NAS}/b; add {NAS}/b/photo")
        yield machine
        await sh(machine, f"test -s {NAS}/photo; test -s {NAS}/b/photo")


async def sh(machine, script):
    return (await machine.run("sh", "-c", _FUNCTIONS + script)).stdout


async def error_of(machine, code):
    output = await machine.run(sys.executable, "-c", _IMPORTS + code, check=False, timeout=100)
    return output.stderr.splitlines()[-1] if output.code else ""


@pytest.mark.parametrize("engine", [K3S, K0S, K0S_WITH_ROOT_DIR, KUBEADM], ids=["k3s", "k0s", "root-dir", "kubeadm"])
async def test_busy_stacked_and_covered_volumes_are_unmounted_behind_a_link(machine, engine):
    busy = f"{engine.kubelet}/pods/1/my\tphotos\\040"
    staged = f"{engine.kubelet}/plugins/csi"
    file = f"{engine.kubelet}/pods/1/subpath"
    await sh(machine, f"mkdir elsewhere; ln -s elsewhere var; {engine.setup}; add {engine.key} {file}")
    await sh(machine, f"nas '{busy}'; nas {staged}/covered; disk {staged}; nas {staged}; mount -B {NAS}/photo {file}")
    assert await error_of(machine, f"photo = (root / {busy!r} / 'photo').open()\n{engine.code}") == ""
    await sh(machine, f"test ! -e {engine.key}; test ! -e {engine.kubelet}/pods; test ! -e {staged}")


@each_engine
async def test_a_mount_that_stays_is_named_and_the_keys_are_still_deleted(machine, engine):
    points = (engine.inside, f"{engine.kubelet}/archive")
    await sh(machine, f"{engine.setup}; add {engine.kubelet}/config")
    for point in points:
        await sh(machine, f"add {engine.key}; mkdir -p {point}; mount --bind {NAS} {point}")
        assert f"{ROOT}/{point} is a mount point" in await error_of(machine, engine.code)
        await sh(machine, f"test ! -e {engine.key}; umount {point}")
    assert await error_of(machine, engine.code) == ""
    await sh(machine, f"test ! -e {points[0]}; test ! -e {points[1]}")


async def test_a_server_that_never_answers_does_not_block_a_removal(machine):
    volume = f"{K3S.kubelet}/pods/1/volume"
    await sh(machine, f"{K3S.setup}; add {K3S.key}; mkdir -p {volume} {K3S.inside}")
    hang = f"""
import ctypes, os
for point in {(volume, K3S.inside)}:
    options = b"fd=%d,rootmode=40000,user_id=0,group_id=0" % os.open("/dev/fuse", os.O_RDWR)
    assert ctypes.CDLL(None).mount(b"silent", bytes(root / point), b"fuse", 0, options) == 0
"""
    assert f"{K3S.inside} is a mount point" in await error_of(machine, hang + K3S.code)
    await sh(machine, f"test ! -e {K3S.key}; test ! -e {K3S.kubelet}")


async def test_k3s_empties_its_own_disks_and_keeps_the_files_of_others(machine):
    others = ["srv/data/2019/photo", "srv/notes", "var/lib/cni/networks/podman/10.88.0.2"]
    ours = f"srv/data/{'0' * 64}/k3s srv/agent/containerd/a var/lib/kubelet/a var/lib/cni/networks/cbr0/10.42.0.2"
    await sh(machine, f"disk srv; disk srv/agent/containerd; disk var/lib/kubelet; add {ours} {' '.join(others)}")
    assert await error_of(machine, K3S.code.replace("/var/lib/rancher/k3s", "/srv")) == ""
    assert sorted((await sh(machine, "find srv var -type f")).split()) == others


async def test_k0s_is_not_reset_while_a_chosen_data_directory_has_files_of_the_user(machine):
    code = K0S.code.replace("/var/lib/k0s", "/srv")
    await sh(machine, f"{K0S.setup}; disk srv; add srv/pki/ca.key srv/bin/etcd srv/notes")
    assert f"would delete {ROOT}/srv/notes" in await error_of(machine, code)
    await sh(machine, "test ! -e srv/pki; mv srv/notes .")
    assert await error_of(machine, code) == ""
    assert await sh(machine, "ls srv") == ""


async def test_k0s_is_not_reset_while_a_mount_stays_in_the_kubelets_chosen_directory(machine):
    k0s = K0S_WITH_ROOT_DIR
    point = f"{k0s.kubelet}/device-plugins/archive"
    await sh(machine, f"{k0s.setup}; disk {k0s.kubelet}; add {k0s.key} var/lib/k0s/bin/etcd; mkdir -p {point}")
    await sh(machine, f"mount --bind {NAS} {point}")
    assert f"{ROOT}/{point} is a mount point" in await error_of(machine, k0s.code)
    await sh(machine, f"test ! -e {k0s.key}; test -e var/lib/k0s; umount {point}")
    assert await error_of(machine, K0S.code) == ""  # the record has outlasted the first attempt
    assert await sh(machine, f"test ! -e var/lib/k0s; ls {k0s.kubelet}") == ""


async def test_the_static_pods_of_the_user_outlive_kubeadm_reset(machine):
    pods = "etc/kubernetes/manifests"
    await sh(machine, f"{KUBEADM.setup}; add {pods}/etcd.yaml {pods}/mine.yaml; ln -s {NAS} {pods}/link")
    assert await error_of(machine, KUBEADM.code) == ""
    assert (await sh(machine, f"ls {pods}; cat {pods}/mine.yaml")).split() == ["link", "mine.yaml", "content"]


@pytest.mark.parametrize("call", ["purge(DEFAULT_STATE, root)", "StateDirectory(DEFAULT_STATE).forget()"])
async def test_only_the_agents_own_state_is_deleted(machine, call):
    ours = "./identity fleet/key volumes/holder/backup engine_k3s/tokens.json provider/stage.done"
    state = "mkdir -p /var/lib/kairos; cd /var/lib/kairos"
    await sh(machine, f"{state}; disk volumes/holder; add {ours} provider/config extensions/wifi.raw; nas fleet/nas")
    imports = "from kairos_app.install.purge import purge; from kairos_core.agent.state_directory import *"
    assert "/var/lib/kairos/fleet/nas is a mount point" in await error_of(machine, f"{imports}; {call}")
    await sh(machine, f"{state}; test -e extensions/wifi.raw; for file in {ours}; do test ! -e $file; done")
    is_purge = call.startswith("purge")  # otherwise, the agent starts again with the Kairos OS' saved cloud-config
    await sh(machine, f"{state}; test ! -e provider" if is_purge else f"{state}; test -e provider/config")


async def test_the_script_of_a_deployment_enters_no_mount(machine):
    script = remote_functions()
    await sh(machine, "add 'a\\\tb/k3/file'; nas 'a\\\tb/k3s/mirror'; ln -s 'a\\\tb' link")
    call = f"cd '{ROOT}'; delete_trees missing/tree link/k3 link/k3s"
    output = await machine.run("sh", "-c", f"{script}\n{call}", check=False)
    assert output.code == 1
    assert "k3s/mirror is a mount point" in output.stderr
    assert await sh(machine, "ls link/") == "k3s\n"
