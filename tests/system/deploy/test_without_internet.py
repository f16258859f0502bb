"""The commands of "Run a cluster without internet", at a site that has neither a DNS server nor a default route."""

import asyncio
import json
import re
import shutil
import sys

import pytest
import yaml

from kairos_testing.kubernetes import K3sRelease
from kairos_testing.kubernetes.images import busybox_files, image_archive
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.system_packages import fetch_busybox
from kairos_testing.ssh_site import ARCH, ROOT, TIMEOUT
from tests.system.deploy.total_loss import lose_everything, recovery_phrase, type_in
from tests.system.engines import older_and_selected
from tests.system.restic_release import publish_restic

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(3000)]

PAGE = (ROOT / "docs/how-to/without-internet.md").read_text()
SERVER = "127.0.0.1:8099"
STICK = "~/stick"
NAS = "/var/lib/nas"
IMAGES = {"docker.io/library/nginx": "1.29", "ghcr.io/example/shop": "2"}

_SERVE = """\
import http.server, os, sys

class Handler(http.server.SimpleHTTPRequestHandler):
    def guess_type(self, path):
        return "application/vnd.docker.distribution.manifest.v2+json" if "/manifests/" in path else "text/plain"

os.chdir(sys.argv[1])
http.server.ThreadingHTTPServer(("127.0.0.1", 8099), Handler).serve_forever()
"""


def commands_below(heading):
    """Return the commands between a heading of the page and the next one, for this machine's CPU."""
    section = re.search(rf"(?ms)^#+ {heading}$(.*?)(?=^## |\Z)", PAGE)[1]
    text = "".join(map("".join, re.findall(r"(?s)```sh\n(.*?)```|```text\n\$ ([^\n]*\n)", section)))
    return re.sub("a(rm|md)64", ARCH, text).replace("/media/stick", STICK).splitlines()


class FakeK3s:
    """Runs no pods, so the test looks at the archives that it would import."""

    versions = ("v1.34.98+k3s1", "v1.34.99+k3s1")
    runs_pods = False

    async def publish(self, site):
        for version in self.versions:
            site.publish_fake_k3s(version)

    async def equip(self, site, machines):
        site.install_fake_kubectl()

    async def check(self, site, version):
        async def look(machine):
            assert version in (await machine.run("/usr/local/bin/k3s", "--version")).stdout
            for text in (f"images of {version}", *(f"{name}:{tag}" for name, tag in IMAGES.items())):
                await machine.run("grep", "-rqF", text, "/var/lib/rancher/k3s/agent/images")

        for machine in site.machines:
            await eventually(lambda machine=machine: look(machine), 60)


class RealK3s:
    """The machines get none of the test kit's images, so each pod proves that Kairos has brought its own."""

    runs_pods = True

    def __init__(self, older, newer):
        self.releases = (older, newer)
        self.versions = (older.version, newer.version)

    async def publish(self, site):
        for each in self.releases:
            await asyncio.to_thread(shutil.copytree, each.directory, site.mirror / each.version, dirs_exist_ok=True)

    async def equip(self, site, machines):
        newer = self.releases[-1]
        for machine in machines:
            machine.path("/etc/kairos").mkdir(exist_ok=True)
            machine.path("/etc/kairos/lab.yaml").write_text(yaml.safe_dump(newer.sections(installs=False)))
        await asyncio.to_thread(shutil.copy, newer.kubectl_program, site.file("bin/kubectl"))  # the laptop hides /root
        site.file("bin/kubectl").chmod(0o755)

    async def check(self, site, version):
        command = ["sh", "-c", "trap exit TERM; sleep 9999 & wait"]
        containers = [
            {"name": name.rpartition("/")[2], "image": f"{name}:{tag}", "command": command}
            for name, tag in IMAGES.items()
        ]
        labels = {"app": "shop"}
        step = {"step": f"{version} {[each.name for each in site.machines]}"}  # so that all pods are new
        template = {"metadata": {"labels": labels, "annotations": step}, "spec": {"containers": containers}}
        spec = {"selector": {"matchLabels": labels}, "template": template}
        pods = {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "shop"}, "spec": spec}
        site.file("shop.json").write_text(json.dumps(pods))
        await eventually(lambda: site.sh("kubectl apply --validate=false -f shop.json"), 120)
        await site.sh("kubectl rollout status --timeout=4m daemonset/shop")
        await site.sh("kubectl rollout status --timeout=4m --namespace=kube-system deployment/coredns")
        nodes = json.loads((await site.sh("kubectl get nodes -o json")).stdout)["items"]
        versions = {each["metadata"]["name"]: each["status"]["nodeInfo"]["kubeletVersion"] for each in nodes}
        assert versions == {each.name: version for each in site.machines}
        ready = await site.sh("kubectl get daemonset/shop -o jsonpath={.status.numberReady}")
        assert int(ready.stdout) == len(site.machines)


async def publish_images(site):
    """Put the page's images into the mirror as a registry has them, and send skopeo there."""
    files = busybox_files(await asyncio.to_thread(fetch_busybox))
    site.file("image.tar").write_bytes(image_archive(files, {"docker.io/library/busybox:1": ()}))
    settings = site.file(".config/containers")
    settings.mkdir(parents=True)
    (settings / "policy.json").write_text(json.dumps({"default": [{"type": "insecureAcceptAnything"}]}))
    registries = ""
    for name, tag in IMAGES.items():
        host, _, path = name.partition("/")
        blobs = site.mirror / "v2" / path / "blobs"
        (blobs.parent / "manifests").mkdir(parents=True)
        places = (f"docker-archive:{site.home}/image.tar", f"dir:{site.home}/mirror/v2/{path}/blobs")
        await site.laptop.run("skopeo", "--insecure-policy", "copy", *places, timeout=TIMEOUT)
        (blobs / "manifest.json").rename(blobs.parent / "manifests" / tag)
        for blob in list(blobs.iterdir()):
            blob.rename(blob.with_name(f"sha256:{blob.name}"))
        registries += f'[[registry]]\nprefix = "{host}"\nlocation = "{SERVER}"\ninsecure = true\n'
    (settings / "registries.conf").write_text(registries)


async def run(site, command, hosts=(), env=""):
    command = re.sub(r"USER@HOST(\.\.\.)?", " ".join(each.name for each in hosts), command)
    answer = " --yes" if re.match("kairos (upgrade|restore|backup mirror)", command) else ""
    print(f"$ {command}", flush=True)
    done = await site.sh(f"{env} {command}{answer}", check=False)
    print(done.stdout, done.stderr, sep="", flush=True)
    if done.code:
        script = "kubectl get nodes,pods -A -o wide; kubectl get events -A | tail -n 30; kairos status; kairos doctor"
        print((await site.sh(script, check=False)).stdout)
    assert done.code == 0
    return done


async def fetch(site, *commands):
    """Run commands while the lab's servers answer. Then leave the laptop nothing but the stick."""
    server = await site.laptop.start(sys.executable, "-c", _SERVE, f"{site.home}/mirror")
    await eventually(lambda: site.sh(f"curl -sSf --noproxy '*' http://{SERVER}/stable"), 60)
    mirrors = [f"KAIROS_{each}_URL=http://{SERVER}" for each in ("K3S", "K3S_CHANNEL", "RESTIC")]
    for command in commands:
        await run(site, command, env=" ".join([*mirrors, "PYTHONPATH=~/mirror"]))
    await server.kill()
    await site.sh(f"cd {STICK} && for each in * */*; do echo macOS >$(dirname $each)/._$(basename $each); done")


async def cut_off(site, k3s, machines):
    for name in ("KAIROS_K3S_URL", "KAIROS_K3S_CHANNEL_URL"):
        site.env.pop(name, None)
    for machine in (site.laptop, *machines):
        await machine.run("sh", "-c", "rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf")
        await machine.run("sh", "-c", "ip route flush exact 0/0; ip -6 route flush exact ::/0")
        assert not (await machine.run("ip", "route", "show", "default")).stdout
    await k3s.equip(site, machines)


async def deploy_and_upgrade(site, k3s):
    """Return the recovery phrase."""
    old, new = k3s.versions
    machines = [await site.add("node-1"), await site.add("node-2")]
    await k3s.publish(site)
    (site.mirror / "stable").write_text(old)
    restic = publish_restic(site.mirror, b"restic")
    await publish_images(site)
    await site.laptop.run("chown", "-R", "admin", f"{site.home}/.config")
    await cut_off(site, k3s, machines)

    gather, deploy, test, unpack = commands_below("Run a cluster without internet")
    await fetch(site, gather, *commands_below("Add container images"))
    await run(site, unpack)
    phrase = recovery_phrase(await run(site, deploy, machines))
    assert machines[0].path(f"/var/lib/kairos/volumes/restic/{restic.name}").read_bytes() == restic.read_bytes()
    await k3s.check(site, old)
    if k3s.runs_pods:
        await run(site, test)

    gather, *upgrades = commands_below("Upgrade")
    minor = new.rpartition(".")[0]
    (site.mirror / minor).write_text(new)
    await fetch(site, re.sub(r"v1\.\S+", minor, gather), *commands_below("Add container images"))
    if new != old:
        for command in upgrades:
            await run(site, command)
        await k3s.check(site, new)
    gone = ("stick", "mirror", ".cache/kairos/dist")  # the last, as if another computer had fetched the files
    await site.laptop.run("rm", "-r", *(f"{site.home}/{each}" for each in gone))
    return phrase


async def live(site, k3s, nas):
    phrase = await deploy_and_upgrade(site, k3s)
    version = k3s.versions[-1]

    spare = await site.add("node-3")
    await cut_off(site, k3s, [spare])
    await run(site, *commands_below("Add a machine"), [spare])
    await k3s.check(site, version)

    holder = site.machines[0]
    holder.path(NAS).mkdir(parents=True)
    await run(site, f"kairos backup mirror {NAS} --node {holder.name}")
    await asyncio.to_thread(shutil.copytree, holder.path(NAS), nas)

    site = await lose_everything(site, ["nuc-1"], lambda new: cut_off_blank(new, k3s))
    for machine in (site.laptop, *site.machines):  # the restore starts a new copy there
        await asyncio.to_thread(shutil.copytree, nas, machine.path(NAS))
    await site.laptop.run("chown", "-R", "admin", NAS)
    await type_in(site, "kairos operator recover", "Recovery phrase", phrase)
    await run(site, f"kairos init --from {NAS} --nodes 1")
    await run(site, "kairos deploy USER@HOST", site.machines)
    await run(site, f"kairos restore {NAS}")
    await run(site, "kairos get-kubeconfig --merge --replace")
    if k3s.runs_pods:
        await eventually(lambda: site.sh("kubectl get daemonset/shop"), TIMEOUT)
    await k3s.check(site, version)


async def cut_off_blank(site, k3s):
    site.env["KAIROS_ENGINE"] = "k3s"
    await cut_off(site, k3s, site.machines)


async def test_the_fake_k3s_and_its_images_reach_every_machine_in_a_clusters_life(site, tmp_path):
    await live(site, FakeK3s(), tmp_path / "nas")


@pytest.mark.kubernetes
@pytest.mark.acceptance
async def test_pods_run_after_a_deployment_an_upgrade_a_new_machine_and_a_rebuild(site, tmp_path):
    older, newer = await older_and_selected()
    if not isinstance(newer, K3sRelease):
        pytest.skip("not run: kairos deploy installs only k3s")
    await live(site, RealK3s(older, newer), tmp_path / "nas")
