"""`kairos apply` only enlarges the VPN's range."""

import pytest
from kairos_fleet.cli.apply_subnet import check_subnet
from kairos_fleet.rollout.planning import Machine

from kairos_app.doctor.partial_config import SettingText
from kairos_core import PeerId
from kairos_sdk.errors import OperationError

OWN = {"p2p.vpn.subnet": "10.82.0.0/24"}


def check(before, after, own, address):
    old, new = ({("p2p", "vpn", "subnet"): SettingText(each, each)} if each else {} for each in (before, after))
    check_subnet({Machine(peer=PeerId(b"m" * 32), name="node-1"): (old, new)}, lambda _: own, ["", "fd00::1", address])


@pytest.mark.parametrize(
    ("before", "after", "own", "address"),
    [
        pytest.param("", "10.99.0.0/24", OWN, "10.82.0.5", id="another range"),
        pytest.param("", "10.82.0.0/25", OWN, "10.82.0.5", id="a smaller one"),
        pytest.param("10.82.0.0/22", "10.82.0.0/23", OWN, "10.82.0.5", id="smaller than the applied one"),
        pytest.param("", "10.99.0.0/24", {}, "10.1.0.5", id="from the default"),
        pytest.param("", "10.1.0.0/16", {"p2p.vpn.env.ADDRESS": "10.7.0.5/24"}, "10.7.0.5", id="from ADDRESS"),
    ],
)
def test_a_range_that_does_not_contain_the_present_one_is_refused(before, after, own, address):
    with pytest.raises(OperationError, match="kairos deploy --update"):
        check(before, after, own, address)


@pytest.mark.parametrize(
    ("before", "after", "own", "address"),
    [
        pytest.param("", "10.82.0.0/23", OWN, "10.82.0.5", id="a larger range"),
        pytest.param("10.82.0.0/23", "", OWN, "10.82.0.5", id="a removed setting"),
        pytest.param("", "100.64.0.0/10", {}, "100.64.0.5", id="another overlay"),
        pytest.param("", "10.82.0.0/23", None, "10.82.0.5", id="an offline machine"),
    ],
)
def test_other_changes_of_the_range_are_made(before, after, own, address):
    check(before, after, own, address)
