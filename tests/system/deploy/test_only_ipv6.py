"""`kairos deploy` with a rented server that has only IPv6."""

import pytest

from kairos_testing.lab.hosting import Hosting
from tests.system.deploy.test_deploy import snapshot

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1500)]


async def test_deploy_names_the_missing_ip_version_before_it_changes_anything(site):
    hosting = await Hosting.start(site.lab)
    server = await hosting.add_server("server", ipv4=False)
    pi = await site.lab.add("pi", has_ipv6=False)
    await site.adopt(pi)
    server.ipv4 = server.ipv6  # the address that `adopt` gives to ssh
    await site.adopt(server)
    site.publish_fake_k3s()
    await site.laptop.run("ip", "-6", "route", "flush", "default")
    assert "This computer has no IPv6" in (await site.sh("kairos deploy server", check=False)).stderr

    await hosting.add_public_device(site.laptop)
    before = [await snapshot(machine) for machine in (pi, server)]
    refused = await site.sh("kairos deploy pi server", check=False)
    assert "nothing was changed, because pi has only IPv4, and server has only IPv6" in refused.stderr
    assert [await snapshot(machine) for machine in (pi, server)] == before

    alone = (await site.sh("kairos deploy server")).stdout
    assert alone.index("its pods cannot reach the internet") < alone.index("ready (master)")
    added = await site.sh("kairos deploy pi", check=False)
    assert "nothing was changed, because pi has only IPv4, and server has only IPv6" in added.stderr
