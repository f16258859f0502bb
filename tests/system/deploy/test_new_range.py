"""`kairos apply` refuses another range for the VPN, and the command that it names moves the cluster."""

import json
import re
import shutil

import pytest

from kairos_testing.lifecycle.archives import write_archive
from kairos_testing.ssh_site import ARCH

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1200)]

NEW = "172.29.3.0/24"


async def test_deploy_moves_a_cluster_into_a_range_that_apply_refuses(site):
    for name in ("one", "two"):
        await site.add(name)
    site.publish_fake_k3s()
    shutil.move(write_archive(site.lab.directory / "release", f"0.8.0-a-linux-{ARCH}").parent, site.file("release"))
    await site.sh("kairos deploy --release release one two")

    site.file("change.yaml").write_text(f"p2p: {{vpn: {{subnet: {NEW}}}}}")
    refused = await site.sh("kairos apply change.yaml --yes", check=False)
    assert (refused.code, "kairos deploy --update" in refused.stderr) == (1, True), refused.stderr

    file = site.file(".config/kairos/kairos.yaml")
    file.write_text(re.sub(r"subnet: \S+", f"subnet: {NEW}", file.read_text()))
    print((await site.sh("kairos deploy --update --release release one two")).stdout)

    machines = json.loads((await site.sh("kairos status --json")).stdout)["machines"]
    addresses = [each["address"] for each in machines if each["name"] in ("one", "two")]
    assert [each.rpartition(".")[0] for each in addresses] == ["172.29.3"] * 2
