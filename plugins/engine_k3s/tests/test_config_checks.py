"""The `kairos doctor` findings about k3s settings."""

from __future__ import annotations

from pathlib import Path

import pytest
from kairos_engine_k3s.configuration import merged_flags
from kairos_engine_k3s.launch import Launch, launch_of
from kairos_engine_k3s.preflight import advise
from kairos_engine_k3s.settings import AgentSettings, ServerSettings

from kairos_core import Attachment, NodePlan, Role, Severity
from kairos_core.yaml.parsers import load_yaml


def launched(*arguments: str, role: Role = Role.CLUSTER_INIT, **configured: object) -> Launch:
    plan = NodePlan(role, "a", Attachment())
    return launch_of(plan, ServerSettings(args=arguments), AgentSettings(), merged_flags([configured]))


def findings(root: Path, launch: Launch, version: str = "v1.35.1+k3s1 (c5b15879)") -> dict[str, str]:
    return {found.check: f"{found.message}; {found.remedy}" for found in advise(root, [launch], lambda: version)}


def test_common_k3s_settings_produce_no_findings(tmp_path: Path) -> None:
    assert findings(tmp_path, launched("--disable=traefik", "--node-label=a=b")) == {}


def test_flags_that_further_masters_inherit_produce_no_findings(tmp_path: Path) -> None:
    arguments = ("--cluster-cidr=10.52.0.0/16", "--disable=servicelb", "--secrets-encryption", "--agent-token=hidden")
    assert findings(tmp_path, launched(*arguments)) == {}


@pytest.mark.parametrize(
    ("argument", "remedy"), [("--no-flannel", "--flannel-backend=none"), ("--cluster-secret=hidden", "use --token")]
)
def test_removed_k3s_flags_are_reported_with_their_replacement(argument: str, remedy: str, tmp_path: Path) -> None:
    found = findings(tmp_path, launched(argument, role=Role.MASTER))["k3s flags"]
    assert remedy in found
    assert "hidden" not in found


def test_an_invalid_cidr_is_reported_with_a_valid_example(tmp_path: Path) -> None:
    found = findings(tmp_path, launched("--service-cidr=nonsense", role=Role.MASTER))["k3s flags"]
    assert "--service-cidr=nonsense is not a valid CIDR" in found
    assert "10.43.0.0/16" in found
    assert findings(tmp_path, launched("--service-cidr=10.43.1.0/16", role=Role.MASTER)) == {}, (
        "Go's ParseCIDR takes it"
    )


def test_pods_and_services_must_have_the_same_ip_families(tmp_path: Path) -> None:
    pods, services = "--cluster-cidr=10.42.0.0/16,fd42::/56", "--service-cidr=10.43.0.0/16,fd43::/112"
    assert findings(tmp_path, launched(pods, services, role=Role.MASTER)) == {}
    for wrong in ((pods,), (services,), ("--cluster-cidr=fd42::/56", "--service-cidr=10.43.0.0/16")):
        assert "different IP families" in findings(tmp_path, launched(*wrong, role=Role.MASTER))["dual stack"]


@pytest.mark.parametrize(
    ("text", "is_valid"),
    [
        ("", True),
        ("mirrors:\n  '*':\n  a.example: {endpoint: [https://b.example]}\nconfigs:\n", True),
        ("mirrors:\n  a.example\n  - https://b.example\n", False),
        ("mirrors:\n  a.example:\n    - https://b.example\n", False),
        ("mirrors: {a.example: {endpoint: https://b.example}}", False),
        ("configs: [", False),
    ],
)
def test_doctor_reports_a_registries_file_that_k3s_cannot_read(tmp_path: Path, text: str, is_valid: bool) -> None:
    (tmp_path / "etc/rancher/k3s").mkdir(parents=True)
    (tmp_path / "etc/rancher/k3s/registries.yaml").write_text(text)
    assert ("registries" not in findings(tmp_path, launched())) is is_valid


def test_doctor_reports_an_embedded_registry_without_a_registry_list(tmp_path: Path) -> None:
    launch = launched("--embedded-registry", role=Role.MASTER)
    assert "/etc/rancher/k3s/registries.yaml" in findings(tmp_path, launch)["embedded registry"]
    (tmp_path / "etc/rancher/k3s").mkdir(parents=True)
    (tmp_path / "etc/rancher/k3s/registries.yaml").write_text("mirrors: {'*': {}}")
    assert findings(tmp_path, launch) == {}


def test_the_suggested_mirrors_keep_pushed_images_without_default_endpoints(tmp_path: Path) -> None:
    launch = launched("--embedded-registry", "--disable-default-registry-endpoint", role=Role.MASTER)
    suggested = load_yaml(findings(tmp_path, launch)["embedded registry"].partition("on each node: ")[2])
    assert suggested == {"mirrors": {"*": {}, "localhost:376": {"endpoint": ["http://localhost:376"]}}}


def test_doctor_reports_config_yaml_overrides_without_showing_their_values(tmp_path: Path) -> None:
    launch = launched(role=Role.MASTER, token="hidden", debug=True)
    found = findings(tmp_path, launch)["k3s' own file"]
    assert "config.yaml sets token, " in found
    assert "hidden" not in found


def test_cgroup_v1_is_an_error_for_k3s_versions_that_reject_it(tmp_path: Path) -> None:
    (tmp_path / "sys/fs/cgroup").mkdir(parents=True)
    [found] = advise(tmp_path, [launched(role=Role.MASTER)], lambda: "v1.35.1+k3s1 (c5b15879)")
    assert (found.check, found.verdict) == ("cgroup v1", Severity.WRONG)
    assert findings(tmp_path, launched(role=Role.MASTER), "v1.34.3+k3s1") == {}
    assert findings(tmp_path, launched(role=Role.MASTER), "unknown v1.0") == {}
    assert findings(tmp_path, launched("--kubelet-arg=fail-cgroupv1=false", role=Role.MASTER)) == {}
    (tmp_path / "sys/fs/cgroup/cgroup.controllers").touch()
    assert findings(tmp_path, launched(role=Role.MASTER)) == {}
