"""Parsing and validation of the `p2p.vpn` settings."""

from ipaddress import IPv4Address, IPv4Network
from typing import Any

import pytest
from pydantic import TypeAdapter, ValidationError

from kairos_core import VpnSettings
from kairos_core.net.vpn_settings import DEFAULT_ROUTES


def test_by_default_a_node_leases_any_address_from_the_default_pool() -> None:
    settings = VpnSettings()
    assert (settings.wanted, settings.leases, settings.pool) == (None, True, IPv4Network("10.1.0.0/24"))
    assert (settings.create, settings.use, settings.interface) == (True, True, "kairos0")


def test_the_subnet_of_a_static_address_becomes_the_address_pool() -> None:
    settings = VpnSettings(env={"ADDRESS": "10.9.8.7/16", "DHCP": "false"})
    assert settings.wanted == IPv4Address("10.9.8.7")
    assert settings.pool == IPv4Network("10.9.0.0/16")
    assert not settings.leases


def test_yaml_scalars_in_env_are_converted_to_strings() -> None:
    settings = VpnSettings.checked({"env": {"DHCP": True, "EDGEVPNMAXCONNS": 200, "ADDRESS": "10.1.0.5"}})
    assert settings.env == {"DHCP": "true", "EDGEVPNMAXCONNS": "200", "ADDRESS": "10.1.0.5"}
    assert settings.pool == IPv4Network("10.1.0.0/24")


@pytest.mark.parametrize(
    ("section", "message"),
    [
        ({"env": {"DHCP": False}}, "env.ADDRESS is not set"),
        ({"env": {"ADDRESS": "10.1.0.300/24"}}, "10.1.0.300/24"),
        ({"env": {"ADDRESS": "10.1.0.0/24"}}, "first or last"),
        ({"env": {"ADDRESS": "10.1.0.255/24"}}, "first or last"),
        ({"subnet": "10.2.0.0/24", "env": {"ADDRESS": "10.1.0.5/24"}}, "not in subnet"),
        ({"subnet": "10.1.0.0/31"}, "/8 to /30"),
        ({"subnet": "10.1.0.1/24"}, "host bits"),
        ({"interface": "sixteen-letters!"}, "interface"),
        ({"interface": "a/b"}, "interface"),
        ({"mtu": 1500}, "1420"),
        ({"mtu": 100}, "1280"),
        ({"port": 70000}, "65535"),
        ({"unknown": 1}, "unknown"),
        ({"routes": "192.168.5.0/24"}, "a list of networks"),
        ({"routes": ["192.168.5.1/24"]}, "host bits"),
        ({"routes": ["nonsense"]}, "192.168.5.0/24"),
        ({"routes": ["10.1.0.0/16"]}, "the VPN's own addresses"),
        ({"routes": ["169.254.0.0/17"]}, "never routed"),
        ({"routes": ["128.0.0.0/1"]}, "to route everything, write /0"),
        ({"routes": [f"10.2.{n}.0/24" for n in range(65)]}, "65 routes are too many"),
        ({"accept_routes": "some"}, "none, all, approved, or a list"),
        ({"accept_routes": [["10.0.0.0/8"]]}, "expected a network address"),
        ({"env": {"ROUTER": "bob"}}, "env.ROUTER 'bob' is not a valid address"),
        ({"env": {"ROUTER": "192.0.2.1"}}, "is not in 10.1.0.0/24"),
    ],
)
def test_an_invalid_vpn_setting_gives_an_error_that_explains_it(section: dict[str, Any], message: str) -> None:
    with pytest.raises(ValidationError) as error:
        VpnSettings.checked(section)
    assert message in str(error.value)


@pytest.mark.parametrize(
    ("underlay", "setting", "expected"),
    [(1500, None, 1420), (1450, None, 1370), (9000, None, 1420), (1280, None, 1280), (1450, 1400, 1400)],
)
def test_the_tunnel_mtu_is_derived_from_the_lan_mtu(underlay: int, setting: int | None, expected: int) -> None:
    assert VpnSettings(mtu=setting).inner_mtu(underlay) == expected


@pytest.mark.parametrize(("underlay", "expected"), [(1500, 1420), (1450, 1370), (1400, 1360), (1280, 1360)])
def test_the_tunnel_mtu_leaves_room_for_ipv6_pods(underlay: int, expected: int) -> None:
    assert VpnSettings().inner_mtu(underlay, has_ipv6_pods=True) == expected


def test_by_default_no_routes_are_advertised_or_accepted() -> None:
    settings = VpnSettings()
    assert (settings.routes, settings.accept_routes, settings.forward, settings.router) == ((), (), False, None)
    assert settings.ipv6


def test_the_route_settings_support_ipv4_and_ipv6() -> None:
    settings = VpnSettings.checked({"routes": ["192.168.5.0/24", "2001:db8::/48", "0.0.0.0/0"]})
    assert [str(route) for route in settings.routes] == ["192.168.5.0/24", "2001:db8::/48", "0.0.0.0/0"]
    for written, expected in (("none", []), ("all", ["0.0.0.0/0", "::/0"]), (["10.0.0.0/8"], ["10.0.0.0/8"]), ([], [])):
        accepted = VpnSettings.checked({"accept_routes": written}).accept_routes
        assert [str(prefix) for prefix in accepted] == expected


def test_subnet_and_route_settings_are_parsed_from_json_in_strict_mode() -> None:
    text = '{"subnet": "10.2.0.0/24", "routes": ["192.168.5.0/24", "2001:db8::/48"], "accept_routes": "all"}'
    settings = TypeAdapter(VpnSettings).validate_json(text, strict=True)  # the way a configuration file is parsed
    assert settings.pool == IPv4Network("10.2.0.0/24")
    assert [str(route) for route in settings.routes] == ["192.168.5.0/24", "2001:db8::/48"]
    assert settings.accept_routes == DEFAULT_ROUTES


def test_the_env_router_address_is_accepted_with_or_without_a_prefix_length() -> None:
    for text in ("10.1.0.1", "10.1.0.1/24"):
        assert VpnSettings.checked({"env": {"ROUTER": text}}).router == IPv4Address("10.1.0.1")


def test_the_json_schema_describes_the_route_settings() -> None:
    keys = TypeAdapter(VpnSettings).json_schema()["properties"]
    assert keys["routes"]["items"] == {"type": "string"}
    assert {"enum": ["none", "all", "approved"]} in keys["accept_routes"]["anyOf"]
