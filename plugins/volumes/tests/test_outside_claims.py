"""The list of the claims in the outside copy, and the findings and commands that use it."""

import json
import time
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_volumes.cli import backing_up, commands
from kairos_volumes.cli.sources import Source
from kairos_volumes.outside_claims import CopiedClaim, claims_in, current_claims, describe_claims
from kairos_volumes.topics import MAX_ENTRY, OFFSITE, OFFSITE_CLAIMS

from plugins.volumes.tests.holders import open_site

DELETED = {"cluster_uid": "one", "claims": [["shop/old", 86400, 5000, 0]]}


def publish(machine, *, valid_for=100, number=1):
    claims = describe_claims([CopiedClaim("default/db", 1, 1, int(time.time() + valid_for))])
    machine.publish(OFFSITE, {"setup": "here"})
    machine.publish(OFFSITE_CLAIMS, {"time": number, **claims})


async def test_the_only_machine_lacks_a_copy_unless_the_outside_copy_is_current(tmp_path, monkeypatch):
    async with open_site(tmp_path, monkeypatch) as site:
        node = site.add()
        site.assign(node)
        await node.back_up([node])
        await site.settle()
        [finding] = node.findings()
        assert (finding.code, "kairos backup mirror" in finding.remedy) == ("volume-no-copy", True)
        publish(site.master)
        assert node.findings() == []
        site.master.publish(OFFSITE, None)
        assert node.findings() == [finding]
        publish(site.master, valid_for=-100)
        publish(node, number=2)
        assert not current_claims(node), "a worker must not overrule the master"


def test_deleted_claims_come_first_if_not_all_fit():
    claims = [CopiedClaim(f"shop/db-{number}", 1, 1, 1) for number in range(2000)]
    entry = describe_claims([*claims, CopiedClaim("shop/old", 1, 1, 0)])
    assert entry["more"]
    assert "shop/old" in claims_in(entry)
    assert len(json.dumps(entry)) < MAX_ENTRY


@pytest.mark.parametrize("rows", [3, [3], [["a; b", 1, 1, 1]], [["a/b", -1, 1, 1]], [["a/b", 1, "", 1]], [["a/b", 1]]])
def test_invalid_rows_are_ignored(rows):
    assert claims_in({"claims": rows}) == {}


@pytest.fixture
def run(monkeypatch):
    """Run a command in a cluster without volumes and backups. Return its output and the orders that it has sent."""

    def run(outside, *arguments):
        sent = []
        client = SimpleNamespace(
            outside=outside,
            masters=[],
            names={},
            backups=lambda claim: [],
            listing=lambda *_, **__: {"volumes": []},
            orders=lambda purpose: lambda *order: sent.append(order),
        )
        for module in (backing_up, commands):
            monkeypatch.setattr(module, "VolumeClient", lambda api: client)
        result = CliRunner().invoke(commands.group, arguments)
        return result.output + str(result.exception or ""), sent

    return run


def test_a_claim_that_only_the_copy_has_is_listed(run):
    row = run(DELETED, "list")[0].splitlines()[1]
    assert " ".join(row.split()).endswith("1970-01-02 00:00:00 UTC outside copy claim deleted")
    assert json.loads(run(DELETED, "list", "--json")[0])[0]["outside_copy"] == {"time": 86400, "size": 5000}
    assert "outside the cluster is from 1970-01-02" in run(DELETED, "list", "shop/old")[0]


def test_a_restore_points_to_the_copy_if_only_that_has_a_backup():
    holders = Source(SimpleNamespace(outside=DELETED))
    assert holders.explain_absence("shop/old").endswith("kairos volume restore shop/old --from DESTINATION")
    assert holders.explain_absence("shop/typo") == ""


def test_a_claim_that_only_the_copy_has_can_be_forgotten(run):
    said, [(_, _, before), order] = run(DELETED, "forget", "shop/old", "--yes")
    assert "The copy outside the cluster loses all its backups of shop/old" in said
    assert order == ("expire", "shop/old", [before, "one"])


@pytest.mark.parametrize(
    ("outside", "claim", "words"),
    [
        (DELETED, "shop/typo", "no online machine has a backup"),
        ({}, "shop/old", "no online machine has a backup"),
        ({**DELETED, "keeps_all": True}, "shop/old", "set up with --keep-all"),
    ],
)
def test_no_order_is_sent_if_it_would_delete_nothing(run, outside, claim, words):
    said, sent = run(outside, "forget", claim, "--yes")
    assert (words in said, sent) == (True, [])
