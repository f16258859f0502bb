"""`deploy --update` runs without a terminal as with 0.6.0, and still stops before it undoes a colleague's upgrade."""

import shutil

import pytest

from kairos_testing.lifecycle.archives import write_archive
from kairos_testing.ssh_site import ARCH

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]


async def test_a_checkout_changes_the_file_and_only_the_upgrading_computer_goes_back(site):
    node = await site.add("node")
    site.publish_fake_k3s()
    for name, build in (("older", "0.8.0-a"), ("newer", "0.8.1-b")):
        shutil.move(write_archive(site.lab.directory / name, f"{build}-linux-{ARCH}").parent, site.file(name))
    await site.sh("kairos deploy node --release newer")

    # A colleague has a copy of the cluster's directory, but not this computer's cache.
    await site.sh("mv .cache/kairos/deployed-builds elsewhere")
    refused = await site.sh("kairos deploy node --update --release older", check=False)
    assert (refused.code, "may be outdated" in refused.stderr) == (1, True)

    await site.sh("mv elsewhere .cache/kairos/deployed-builds && rm .config/kairos/.kairos.yaml.*")
    await site.sh("echo '# from Git' >> .config/kairos/kairos.yaml")
    assert "has no record" in (await site.sh("kairos deploy node --update --release older")).stdout
    assert (await node.run("cat", "/opt/kairos/current/BUILD")).stdout.startswith("0.8.0-a")
    assert "# from Git" in node.path("/etc/kairos/kairos.yaml").read_text()
