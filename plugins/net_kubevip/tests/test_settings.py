import pytest
from kairos_net_kubevip import KubeVipSettings
from pydantic import ValidationError

from kairos_core import ConfigError


def test_the_documented_kubevip_section_is_accepted_unchanged() -> None:
    settings = KubeVipSettings.checked(
        {"eip": "192.168.1.110", "manifest_url": "", "enable": True, "interface": "ens18"}
    )
    assert settings.is_enabled
    assert [str(ip) for ip in settings.addresses] == ["192.168.1.110"]
    assert (settings.version, settings.image) == ("v1.2.3", "ghcr.io/kube-vip/kube-vip")


def test_setting_eip_enables_the_elastic_ip_unless_enable_is_false() -> None:
    assert KubeVipSettings(eip="192.168.1.110").is_enabled
    assert not KubeVipSettings(eip="192.168.1.110", enable=False).is_enabled
    assert not KubeVipSettings(enable=True).is_enabled
    assert not KubeVipSettings.checked({"eip": None, "version": None}).is_enabled


@pytest.mark.parametrize("eip", ["192.168.1", "vip.example", "127.0.0.1", "0.0.0.0", "224.0.0.1", "10.0.0.1,x"])
def test_an_invalid_elastic_ip_is_rejected(eip: str) -> None:
    with pytest.raises(ValidationError, match=r"is not a valid IP address|cannot be an elastic IP"):
        KubeVipSettings.checked({"eip": eip})


def test_a_manifest_url_with_an_unsupported_scheme_is_rejected() -> None:
    with pytest.raises(ValidationError, match="not an https, http or file URL"):
        KubeVipSettings.checked({"manifest_url": "ftp://example/rbac.yaml"})


def test_loading_the_configuration_rejects_an_unknown_kube_vip_field() -> None:
    with pytest.raises(ConfigError, match="did you mean lbPort"):
        KubeVipSettings.checked({"config": {"lbPrt": 6443}})


def test_a_password_in_the_configuration_is_not_shown_in_its_repr() -> None:
    assert "hunter2" not in repr(KubeVipSettings(config={"bgpPeerConfig": {"password": "hunter2"}}))


def test_the_digest_of_a_manifest_has_64_digits_in_either_case() -> None:
    assert KubeVipSettings.checked({"manifest_sha256": "AB" * 32}).manifest_sha256 == "ab" * 32
    with pytest.raises(ValidationError, match="64 hexadecimal digits"):
        KubeVipSettings.checked({"manifest_sha256": "ab"})
