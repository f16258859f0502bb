"""The kernel accepts the rules in cloud-init's user data. No packet is sent to a metadata address."""

import json

import pytest
from kairos_deploy.metadata_rules import RULES, RULES_FILE

from kairos_testing.lab import Lab

pytestmark = pytest.mark.system


async def test_the_rules_reject_only_forwarded_tcp_other_than_dns_and_can_be_loaded_again():
    async with Lab() as lab:
        machine = await lab.add("node")
        machine.path(RULES_FILE).parent.mkdir(parents=True, exist_ok=True)
        machine.path(RULES_FILE).write_text(f"{RULES}\n")
        for _ in range(2):
            await machine.run("nft", "-f", RULES_FILE)
        listed = await machine.run("nft", "--json", "list", "table", "inet", "kairos_metadata")

    entries = json.loads(listed.stdout)["nftables"]
    [chain] = [each["chain"] for each in entries if "chain" in each]
    assert (chain["hook"], chain["policy"]) == ("forward", "accept")
    rules = [each["rule"]["expr"] for each in entries if "rule" in each]
    for (address, port, verdict), usual in zip(rules, ("169.254.169.254", "fd00:ec2::254"), strict=True):
        assert usual in address["match"]["right"]["set"]
        assert port["match"] == {"op": "!=", "left": {"payload": {"protocol": "tcp", "field": "dport"}}, "right": 53}
        assert verdict == {"reject": {"type": "tcp reset"}}
