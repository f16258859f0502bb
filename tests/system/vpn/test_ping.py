"""`kairos ping` reports direct replies, relayed replies and lost pings."""

import asyncio
import json

import pytest

from kairos_testing.agents import Network, Status, launch, until
from kairos_testing.lab import Lab

pytestmark = pytest.mark.system


def know_each_other(seen: list[Status]) -> bool:
    return all(sum(each["alive"] for each in status["machines"]) == len(seen) for status in seen)


async def test_ping_reports_the_path_on_which_each_reply_arrived(lab: Lab) -> None:
    here, there, between = machines = await asyncio.gather(*map(lab.add, ("here", "there", "between")))
    agents = await launch(machines, Network.new(3), vpn={"create": False, "use": False})
    await until(agents, know_each_other, 90, "the machines know each other")

    result = json.loads((await here.run("kairos", "ping", "there", "-c", "2", "-o", "json")).stdout)
    assert (result["name"], result["sent"]) == ("there", 2)
    direct = {("direct", f"{there.ipv4}:7373"), ("direct", f"[{there.ipv6}]:7373")}
    assert {(each["path"], each["address"]) for each in result["replies"]} <= direct
    assert result["replies"][0]["milliseconds"] > 0
    assert "Did you mean there?" in (await here.run("kairos", "ping", "therre", check=False)).stderr

    blocked = f"ether saddr {(await here.run('cat', '/sys/class/net/eth0/address')).stdout.strip()} drop"
    await there.run("nft", f"table inet test {{ chain input {{ type filter hook input priority 0; {blocked}; }}; }}")
    assert "ms, relayed through between" in (await here.run("kairos", "ping", "there", "-c", "2")).stdout

    await between.power_off()
    lost = await here.run("kairos", "ping", "there", "-c", "1", check=False)
    assert (lost.code, lost.stdout.startswith("no reply from there")) == (1, True)
