"""The doctor's note about sites without names. tests/system/sites/test_unnamed_sites.py runs its commands."""

from dataclasses import replace

import pytest

from kairos_app.health.peer_paths import DIRECT, PUNCHED, RELAYED, PeerPath
from kairos_app.health.unnamed_sites import examine_sites
from kairos_core import Member, PeerId, Role

HOME, SHOP, TILL = (
    Member(PeerId(name.encode() * 8), name, role=Role.WORKER, router=router)
    for name, router in (("home", "a"), ("shop", "b"), ("till", "b"))
)


def commands(me, *others, path=PUNCHED):
    findings = examine_sites(me, [me, *others], {each.peer: PeerPath(path) for each in others})
    return [command for each in findings for command in each.commands]


@pytest.mark.parametrize("path", [PUNCHED, RELAYED])
def test_each_router_gets_one_command(path):
    assert commands(HOME, TILL, SHOP, path=path) == [
        """echo 'p2p: {site: "site-1"}' > kairos-site.yaml && kairos apply kairos-site.yaml --node home""",
        """echo 'p2p: {site: "site-2"}' > kairos-site.yaml && kairos apply kairos-site.yaml --node shop --node till""",
    ]


def test_vlans_laptops_other_clusters_and_machines_without_a_router_are_no_sites():
    assert commands(HOME, SHOP, path=DIRECT) == []
    assert commands(replace(HOME, role=None), SHOP, TILL) == []
    assert commands(HOME, replace(SHOP, role=None)) == []
    assert commands(HOME, replace(SHOP, cluster="other")) == []
    assert commands(HOME, replace(SHOP, router="")) == []


def test_a_machine_gets_the_site_of_its_neighbour_and_no_name_is_used_twice():
    home, till = commands(HOME, replace(SHOP, site="site-1"), TILL)
    assert "site-2" in home
    assert "site-1" in till
    assert commands(replace(HOME, site="x"), replace(SHOP, site="y")) == []


def test_no_text_of_a_hostile_member_reaches_the_shell():
    text = " ".join(commands(HOME, replace(SHOP, site="'; reboot"), replace(TILL, name="$(reboot)")))
    assert "reboot" not in text
    assert f"--node {TILL.peer}" in text
