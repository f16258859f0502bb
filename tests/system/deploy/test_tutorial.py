"""Runs the files and commands of the tutorial "Your first application", with real Kubernetes, Podman and Chromium."""

import asyncio
import json
import re
import shlex
import shutil
import sys

import pytest
import yaml

from kairos_testing.chromium import require_page, trust_certificate
from kairos_testing.kubernetes.images import busybox_files, image_archive
from kairos_testing.kubernetes.kubectl import Kubectl, eventually
from kairos_testing.kubernetes.system_packages import fetch_busybox
from kairos_testing.lab import LabError
from kairos_testing.ntfy import Ntfy
from kairos_testing.volumes import fetch_restic
from tests.system.deploy.conftest import ROOT
from tests.system.deploy.test_deploy import ON_A_TERMINAL
from tests.system.engines import distribution_with_addons, provide_ingress
from tests.system.test_wireguard_guests import join

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

PAGE = (ROOT / "docs/tutorial/first-application.md").read_text()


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
        return output.stdout


async def prepare(site, distribution):
    """Provide what the reader has, and what the machines would download."""
    restic = {"p2p": {"volumes": {"restic": str(await asyncio.to_thread(fetch_restic))}}}
    for number in (1, 2, 3):
        await site.add(f"pi-{number}")
    await site.install_kubernetes(distribution)
    for machine in site.machines:
        machine.path("/etc/kairos/restic.yaml").write_text(yaml.safe_dump(restic))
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
    return visitor(await require_page(phone, "https://shop.kairos", "visitor"))


async def get_a_message(reader, master):
    ntfy = await Ntfy.start(await reader.site.lab.add("ntfy"))
    await reader.site.sh(reader.next_command("kairos notify add https://ntfy.sh/").replace("https://ntfy.sh", ntfy.url))
    await master.power_off()

    async def is_reported():
        titles = [each["title"] for each in await ntfy.messages("TOPIC")]
        if not any(f"{master.name} does not answer" in each for each in titles):
            raise LabError(f"ntfy has only {titles}")

    await eventually(is_reported, 300)


async def test_the_tutorial_ends_with_the_restored_shop_and_a_message_on_a_phone(site):
    distribution = await distribution_with_addons()
    await prepare(site, distribution)
    reader = Reader(site)

    nodes = await reader.run("kairos deploy", "kubectl get nodes")
    assert nodes.split().count("Ready") == 3
    reader.names["node-1"] = next(line.split()[0] for line in nodes.splitlines() if "control-plane" in line)
    master = next(each for each in site.machines if each.name == reader.names["node-1"])
    await provide_ingress(distribution, Kubectl(master, distribution.admin_kubeconfig))

    await reader.run("chmod", "docker build", "kairos image push", "kubectl apply")
    opening = await site.start(f"{reader.next_command('kairos open')} --no-open")

    async def link():
        if not (found := re.search(r"http://shop\.localhost:\d+", opening.last_lines())):
            raise LabError(opening.last_lines())
        return found[0]

    assert visitor((await site.sh(f"curl -sSf --noproxy '*' {await eventually(link, 150)}")).stdout) == 1
    await opening.kill()

    await reader.run("kairos https enable", "kairos https certificate", "kairos vpn peer add")
    phone = await site.lab.add("phone")
    await join(phone, site.file("phone.conf").read_text())
    phone.path("/run/ca.crt").write_text(site.file("kairos-ca.crt").read_text())
    await trust_certificate(phone, "/run/ca.crt")
    before = await eventually(lambda: visit_on(phone), 120)

    listed = await reader.run("kairos volume backup", "kairos volume list")
    reader.names["node-2"] = name = re.search(r"default/shop +(\S+)", listed)[1]
    await next(each for each in site.machines if each.name == name).power_off()

    async def is_offline():
        machines = json.loads((await site.sh("kairos status --json", check=False)).stdout)["machines"]
        if any(each["name"] == name and each["alive"] for each in machines):
            raise LabError(f"{name} is still online")

    await eventually(is_offline, 120)
    answers = ("Remove ", "y", "Restore default/shop?", "y")
    command = shlex.split(reader.next_command("kairos node remove"))
    print((await site.sh(shlex.join([sys.executable, "-c", ON_A_TERMINAL, *answers, "--", *command]))).stdout)
    try:
        assert await eventually(lambda: visit_on(phone), 120) > before > 1
    finally:
        print((await site.sh("kubectl get pods,pv -A -o wide; kubectl events; kairos doctor", check=False)).stdout)
    await get_a_message(reader, master)
    assert reader.left == []
