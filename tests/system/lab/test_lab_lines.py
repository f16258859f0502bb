"""The access lines of the lab's internet, with real packets."""

import re

import pytest

from kairos_testing.lab.internet import Internet
from kairos_testing.lab.lines import SATELLITE

pytestmark = pytest.mark.system


async def test_a_line_delays_counts_and_drops_the_packets_of_both_families(internet: Internet) -> None:
    site = await internet.add_site(line=SATELLITE, ipv6=True)
    site.modem.up.loss = site.modem.down.loss = 0
    machine = await site.add("home")
    web = await internet.add_public("web")
    await site.redial(pause=0)

    for address, headers in ((web.ipv4, 28), (web.ipv6, 48)):
        before = site.modem.sent
        answer = await machine.run("ping", "-c1", "-s1000", address)
        assert int(re.findall(r"time=(\d+)", answer.stdout)[0]) >= 600
        assert site.modem.sent == site.modem.received == before + 1000 + headers

        site.modem.cut()
        assert (await machine.run("ping", "-c1", "-W1", address, check=False)).code == 1
        site.modem.restore()
