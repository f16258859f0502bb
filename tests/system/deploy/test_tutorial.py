"""Runs the files and commands of the tutorial "Your first application", with real Kubernetes, Podman and Chromium.

Then all machines and the laptop are lost, and the commands for a rebuild bring the shop back.
"""

import asyncio
import json
import re
import shlex
import shutil
import sys
from contextlib import asynccontextmanager
from functools import partial
from ipaddress import ip_address, ip_network

import pytest
import yaml

from kairos_testing.chromium import require_page, trust_certificate
from kairos_testing.kubernetes.images import busybox_files, image_archive
from kairos_testing.kubernetes.kubectl import Kubectl, eventually, is_ready
from kairos_testing.kubernetes.system_packages import fetch_busybox
from kairos_testing.lab import LabError
from kairos_testing.ntfy import Ntfy
from kairos_testing.seaweedfs import SeaweedFS, seaweedfs_program
from kairos_testing.ssh_site import ROOT
from kairos_testing.volumes import fetch_restic
from tests.system.deploy.test_deploy import ON_A_TERMINAL
from tests.system.deploy.total_loss import (
    ACCESS_KEY,
    commands_below,
    keep_a_copy,
    lose_everything,
    recovery_phrase,
    type_in,
    until_said,
)
from tests.system.engines import distribution_with_addons, provide_ingress
from tests.system.vpn.test_wireguard_guests import join

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(3600),
]

PAGE = (ROOT / "docs/tutorial/first-application.md").read_text()
PRIVATE_KEY = re.compile(r".*PrivateKey.*")


class Reader:
    """Follows the page from top to bottom, with the names of its own machines."""

    def __init__(self, site):
        self.site, self.names = site, {}
        self.left = [line for block in re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL) for line in block.splitlines()]
        for name, text in re.findall(r"ave this as `(.+?)`[^`]*```\w+\n(.*?)```", PAGE, re.DOTALL):
            site.file(name).write_text(text)
            shutil.chown(site.file(name), site.file(".").stat().st_uid)

    def next_command(self, beginning):
        command = self.left.pop(0)
        assert command.startswith(beginning)
        return re.sub(r"node-\d", lambda found: self.names[found[0]], command)

    async def run(self, *beginnings):
        for beginning in beginnings:
            output = await self.site.sh(self.next_command(beginning))
        return output


async def provide_downloads(distribution, site):
    """Provide what the machines would download."""
    restic = {"p2p": {"volumes": {"restic": str(await asyncio.to_thread(fetch_restic))}}}
    await site.install_kubernetes(distribution)
    for machine in site.machines:
        machine.path("/etc/kairos/restic.yaml").write_text(yaml.safe_dump(restic))


async def prepare(site, distribution):
    """Provide what the reader has."""
    await asyncio.to_thread(seaweedfs_program)  # it starts much later, but a failed download should end the test now
    for number in (1, 2, 3):
        await site.add(f"pi-{number}")
    await provide_downloads(distribution, site)
    base = image_archive(
        busybox_files(await asyncio.to_thread(fetch_busybox)), {"docker.io/library/busybox:latest": ()}
    )
    site.file("busybox.tar").write_bytes(base)
    await site.sh('ln -s "$(command -v podman)" bin/docker && docker load --input busybox.tar')


def visitor(page):
    if not (found := re.search(r"You are visitor (\d+)", page)):
        raise LabError(f"this is not the shop: {page[-300:]}")
    return int(found[1])


async def visit_on(phone):
    return visitor(await eventually(lambda: require_page(phone, "https://shop.kairos", "visitor"), 180))


async def new_phone(site, name, profile, root):
    phone = await site.lab.add(name)
    await join(phone, profile)
    phone.path("/run/ca.crt").write_text(root)
    await trust_certificate(phone, "/run/ca.crt")
    return phone


async def master_of(site):
    async def labeled():
        nodes = (await site.sh("kubectl get nodes")).stdout
        if not (found := re.search(r"^(\S+) .*control-plane", nodes, re.MULTILINE)):
            raise LabError(f"no node has the role control-plane: {nodes}")
        return found[1]

    name = await eventually(labeled, 120)  # k0s labels its nodes once a minute
    return next(each for each in site.machines if each.name == name)


async def run_the_shop(site, reader):
    await reader.run("chmod", "docker build", "kairos image push", "kubectl apply")
    opening = await site.start(f"{reader.next_command('kairos open')} --no-open")

    async def link():
        if not (found := re.search(r"http://shop\.localhost:\d+", opening.last_lines())):
            raise LabError(opening.last_lines())
        return found[0]

    assert visitor((await site.sh(f"curl -sSf --noproxy '*' {await eventually(link, 150)}")).stdout) == 1
    await opening.kill()


async def destroy_a_disk(site, reader):
    listed = await reader.run("kairos volume backup", "kairos volume list")
    reader.names["node-2"] = name = re.search(r"default/shop +(\S+)", listed.stdout)[1]
    await next(each for each in site.machines if each.name == name).power_off()

    async def is_offline():
        machines = json.loads((await site.sh("kairos status --json", check=False)).stdout)["machines"]
        if any(each["name"] == name and each["alive"] for each in machines):
            raise LabError(f"{name} is still online")

    await eventually(is_offline, 120)
    answers = ("Remove ", "y", "Restore default/shop?", "y")
    command = shlex.split(reader.next_command("kairos node remove"))
    print((await site.sh(shlex.join([sys.executable, "-c", ON_A_TERMINAL, *answers, "--", *command]))).stdout)


async def get_a_message(ntfy, machine):
    await machine.power_off()

    async def is_reported():
        titles = [each["title"] for each in await ntfy.messages("TOPIC")]
        if not any(f"{machine.name} does not answer" in each for each in titles):
            raise LabError(f"ntfy has only {titles}")

    await eventually(is_reported, 300)


async def rebuild(site, server, phrase):
    """Type the five commands of the manual. Return the phone's new profile."""
    recover, init, deploy, restore, connect = commands_below("Rebuild the cluster", site, server)
    await type_in(site, recover, "Recovery phrase", phrase)
    await type_in(site, init, *ACCESS_KEY)
    await type_in(site, deploy)
    screen = await type_in(site, restore, *ACCESS_KEY, "Restore the cluster?", "y", "Restore default/shop", "y")
    await type_in(site, connect)
    return (await site.sh(re.search(r"needs a new profile: ([^\r\n]*)", screen)[1])).stdout


async def require_working_nodes(site):
    """The machines have run an empty cluster before, with other keys and other pod subnets."""
    nodes = json.loads((await site.sh("kubectl get nodes -o json")).stdout)["items"]
    subnets = {each["metadata"]["name"]: ip_network(each["spec"]["podCIDR"]) for each in nodes if is_ready(each)}
    if set(subnets) != {each.name for each in site.machines}:
        raise LabError(f"the ready nodes are {sorted(subnets)}")
    for pod in json.loads((await site.sh("kubectl get pods -A -o json")).stdout)["items"]:
        if pod["status"]["phase"] != "Running" or pod["spec"].get("hostNetwork"):
            continue
        subnet = subnets.get(pod["spec"]["nodeName"])
        if not subnet or not is_ready(pod) or ip_address(pod["status"]["podIP"]) not in subnet:
            raise LabError(f"{pod['metadata']['name']} does not work in the subnet {subnet}: {pod['status']}")


@asynccontextmanager
async def diagnosis_on_failure(site):
    try:
        yield
    except AssertionError, LabError:
        script = (
            "kubectl get nodes,pods,pv -A -o wide; kubectl get events -A | tail -n 40; kairos status; kairos doctor"
        )
        print((await site.sh(script, check=False)).stdout)
        raise


async def test_the_shop_of_the_tutorial_survives_a_dead_disk_and_then_the_loss_of_everything(site):
    distribution = await distribution_with_addons()
    await prepare(site, distribution)
    reader = Reader(site)
    ntfy = await Ntfy.start(await site.lab.add("ntfy"))

    async with diagnosis_on_failure(site):
        phrase = recovery_phrase(await reader.run("kairos deploy"))
        assert (await reader.run("kubectl get nodes")).stdout.split().count("Ready") == 3
        master = await master_of(site)
        reader.names["node-1"] = master.name
        await provide_ingress(distribution, Kubectl(master, distribution.admin_kubeconfig))
        await run_the_shop(site, reader)

        await reader.run("kairos https enable", "kairos https certificate", "kairos vpn peer add")
        root = site.file("kairos-ca.crt").read_text()
        profile = site.file("phone.conf").read_text()
        phone = await new_phone(site, "phone", profile, root)
        before = await visit_on(phone)
        await destroy_a_disk(site, reader)
        after = await visit_on(phone)
        assert after > before > 1

        await site.sh(reader.next_command("kairos notify add https://ntfy.sh/").replace("https://ntfy.sh", ntfy.url))
        assert reader.left == []
        server = await SeaweedFS.start(await site.lab.add("provider"))
        await site.sh("kairos volume backup shop")
        await keep_a_copy(site, server)
        await get_a_message(ntfy, master)

    site = await lose_everything(site, ["nuc-1", "nuc-2"], partial(provide_downloads, distribution))
    async with diagnosis_on_failure(site):
        shown = await rebuild(site, server, phrase)
        profile = PRIVATE_KEY.sub(PRIVATE_KEY.search(profile)[0], shown)  # only the phone knows its key
        assert await visit_on(await new_phone(site, "phone-again", profile, root)) > after
        assert (await site.sh("kairos https certificate")).stdout == root
        await until_said(site, "kairos status --verbose", "outside copy updated")
        await eventually(partial(require_working_nodes, site), 300)
        await get_a_message(ntfy, await master_of(site))
