from datetime import date

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_net_kubevip.environment_variables import VARIABLES, environment_of, kubeconfig_of

from kairos_core import ConfigError


def test_config_fields_are_converted_to_kube_vip_environment_variables() -> None:
    config = {
        "enableBGP": True,
        "bgpConfig": {"as": 65000, "routerID": "192.168.1.7", "zebra": {"enabled": False}},
        "bgpPeers": ["192.168.1.1:65001::false", "192.168.1.2:65001::false"],
        "kubernetesLeaderElection": {"leaseName": "mine", "leaseAnnotations": {"a": "b"}},
        "prometheusHTTPServer": ":2113",
    }
    assert environment_of(config) == {
        "bgp_enable": "true",
        "bgp_as": "65000",
        "bgp_routerid": "192.168.1.7",
        "zebra_enable": "false",
        "bgp_peers": "192.168.1.1:65001::false,192.168.1.2:65001::false",
        "vip_leasename": "mine",
        "vip_leaseannotations": '{"a": "b"}',
        "prometheus_server": ":2113",
    }


def test_a_config_field_is_accepted_under_its_alternative_spellings() -> None:
    assert environment_of({"LEASEDURATION": 15}) == {"vip_leaseduration": "15"}
    assert environment_of({"vip_leaseduration": 15}) == {"vip_leaseduration": "15"}
    assert environment_of({"vip_arprate": 5}) == {"vip_arpRate": "5"}


def test_an_unset_config_field_sets_no_environment_variable() -> None:
    assert environment_of({"leaseName": None}) == {}


@pytest.mark.parametrize(
    ("config", "nearest"),
    [
        ({"leaseNme": "x"}, "leaseName"),
        ({"enableServics": True}, "enableServices"),
        ({"bgpConfig": {"routerId_": "x"}}, "bgpConfig.routerID"),
    ],
)
def test_the_error_for_an_unknown_field_suggests_the_closest_name(config: dict[str, object], nearest: str) -> None:
    with pytest.raises(ConfigError, match=rf"did you mean {nearest}\?"):
        environment_of(config)


def test_users_cannot_override_a_kube_vip_field_that_kairos_sets() -> None:
    with pytest.raises(ConfigError, match=r"use kubevip\.eip instead"):
        environment_of({"address": "192.168.1.9"})
    with pytest.raises(ConfigError, match=r"use kubevip\.interface instead"):
        environment_of({"Interface": "eth1"})
    with pytest.raises(ConfigError, match="enableARP is false"):
        environment_of({"enableARP": False})


def test_a_value_of_an_unsupported_type_is_rejected() -> None:
    with pytest.raises(ConfigError, match=r"kubevip\.config\.leaseName is a date"):
        environment_of({"leaseName": date(2026, 1, 1)})


def test_the_kubeconfig_field_sets_no_environment_variable() -> None:
    assert environment_of({"k8sConfigFile": "/etc/k.yaml"}) == {}
    assert kubeconfig_of({"k8sConfigFile": "/etc/k.yaml"}) == "/etc/k.yaml"


def test_no_two_fields_set_the_same_variable() -> None:
    assert len(set(VARIABLES.values())) == len(VARIABLES)


values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=8,
)


@settings(deadline=None)
@given(st.dictionaries(st.one_of(st.sampled_from(sorted(VARIABLES)), st.text(max_size=8)), values, max_size=4))
def test_arbitrary_configuration_yields_environment_variables_or_a_clear_error(config: dict[str, object]) -> None:
    try:
        variables, message = environment_of(config), ""
    except ConfigError as error:
        variables, message = {}, str(error)
    assert not message or message.startswith("kubevip.config.")
    assert set(variables) <= set(VARIABLES.values())


def test_enabling_bgp_disables_arp() -> None:
    routed = {"enableARP": False, "enableBGP": True, "enableLeaderElection": False}
    assert environment_of(routed) == {"vip_arp": "false", "bgp_enable": "true", "vip_leaderelection": "false"}
    with pytest.raises(ConfigError, match="enableControlPlane is false"):
        environment_of({"enableBGP": True, "enableControlPlane": False})


@pytest.mark.parametrize(
    ("config", "words"),
    [
        ({"enableWireguard": True}, "enableWireguard is not supported"),
        ({"enableBGP": True, "enableARP": True}, r"enableARP and kubevip\.config\.enableBGP are set"),
        ({"enableBGP": True, "enableRoutingTable": True}, "one mode only"),
        ({"leaseDuration": 3}, "must be greater than renewDeadline"),
        ({"leaseDuration": 10, "renewDeadline": 6, "retryPeriod": 5}, "must be greater than renewDeadline"),
        ({"leaseDuration": "15s"}, "whole seconds"),
    ],
)
def test_settings_that_would_make_kube_vip_exit_are_rejected(config: dict[str, object], words: str) -> None:
    with pytest.raises(ConfigError, match=words):
        environment_of(config)
