"""The option --public-endpoint of `kairos vpn peer add` and `show`."""

import click
import pytest
from kairos_net_vpn.public_endpoints import parse_public_endpoints, with_public_endpoints

ANSWER = {
    "nodes": [
        {"name": f"node-{n}", "endpoint": f"192.168.1.{n}:7376", "allowed": [f"10.1.0.{n}/32"], "dns": n != 4}
        for n in (1, 2, 3, 4)
    ],
    "dns": ["10.1.0.1", "10.1.0.2"],
    "warnings": {"private_endpoints": "text", "firewall": "text"},
}


@pytest.mark.parametrize("endpoint", ["home.example.org:7376", "203.0.113.5:1", "[2001:db8::1]:65535"])
def test_a_node_with_a_public_endpoint_becomes_the_first_dns_server(endpoint):
    answer = with_public_endpoints(ANSWER, parse_public_endpoints([f"node-3={endpoint}"]))
    assert [node["endpoint"] for node in answer["nodes"][1:3]] == ["192.168.1.2:7376", endpoint]
    assert answer["dns"] == ["10.1.0.3", "10.1.0.1"]
    assert answer["warnings"].keys() == {"firewall"}


def test_the_warning_stays_if_that_node_is_no_dns_server():
    answer = with_public_endpoints(ANSWER, {"node-4": "home.example.org:7376"})
    assert (answer["dns"], answer["warnings"]) == (ANSWER["dns"], ANSWER["warnings"])


@pytest.mark.parametrize(
    "texts",
    [["home:1"], ["a=home"], ["a=home:0"], ["a=home:65536"], ["a=::1:5"], ["a=h:1\nPostUp = x"], ["a=h:1", "b=h:1"]],
)
def test_an_invalid_endpoint_is_refused(texts):
    with pytest.raises(click.UsageError, match="--public-endpoint"):
        parse_public_endpoints(texts)
