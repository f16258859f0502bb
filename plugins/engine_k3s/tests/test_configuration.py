"""How k3s' own config.yaml is read as flags and combined with Kairos' flags."""

from __future__ import annotations

from pathlib import Path

import pytest
from kairos_engine_k3s.configuration import merged_flags, read_configuration
from kairos_engine_k3s.launch import HOME, Launch, launch_of
from kairos_engine_k3s.settings import AgentSettings, ServerSettings

from kairos_core import Attachment, EngineError, Join, NodePlan, Role, SecretStr, ServiceSettings
from kairos_sdk.service.installed_files import Disk

PLACE = Attachment("kairos0", "10.1.0.2")


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    (tmp_path / "etc/rancher/k3s/config.yaml.d").mkdir(parents=True)
    return Disk(HOME, tmp_path)


def write(disk: Disk, name: str, text: str) -> None:
    disk.path(f"/etc/rancher/k3s/{name}").write_text(text)


def flags(disk: Disk, **block: object) -> list[str]:
    return [str(argument) for argument in read_configuration(disk, ServiceSettings.checked(block))]


def test_config_files_are_merged_in_the_order_of_their_names(disk: Disk) -> None:
    assert flags(disk) == []
    write(disk, "config.yaml", "d: /data\ntls-san: [a, b]\ndisable: traefik\ncluster-init: true\nempty:\n")
    write(disk, "config.yaml.d/2.yml", "disable+: [servicelb]\n")
    write(disk, "config.yaml.d/1.yaml", "tls-san: c\nnode-label+: x=1\n")
    write(disk, "config.yaml.d/3.txt", "debug: true\n")
    expected = "--data-dir=/data --tls-san=c --disable=traefik --disable=servicelb --cluster-init=true --empty="
    assert flags(disk) == [*expected.split(), "--node-label=x=1"]


@pytest.mark.parametrize(
    "block",
    [
        {"args": ["--config=/etc/other.yaml"]},
        {"args": ["-c /etc/other.yaml"]},
        {"env": {"K3S_CONFIG_FILE": "/etc/other.yaml"}},
    ],
)
def test_the_config_file_path_can_be_overridden(block: dict[str, object], disk: Disk) -> None:
    write(disk, "config.yaml", "debug: true")
    disk.path("/etc/other.yaml").write_text("data-dir: /elsewhere")
    assert flags(disk, **block) == ["--data-dir=/elsewhere"]


@pytest.mark.parametrize("text", ["a: [", "[1, 2]", "only words"])
def test_the_error_for_an_invalid_config_file_hides_its_content(text: str, disk: Disk) -> None:
    write(disk, "config.yaml", text)
    with pytest.raises(EngineError, match="k3s would not start") as caught:
        flags(disk)
    assert text not in str(caught.value)


def launched(role: Role, **keys: object) -> Launch:
    join = Join("https://10.1.0.1:6443", SecretStr("t")) if role is Role.WORKER else None
    return launch_of(NodePlan(role, "a", PLACE, join=join), ServerSettings(), AgentSettings(), merged_flags([keys]))


def test_config_file_keys_override_kairos_flags_except_repeatable_ones() -> None:
    launch = launched(Role.MASTER, **{"node-ip": "192.168.1.2", "tls-san": ["extra.example"]})
    assert launch.arguments == ("server", "--node-name=a", "--flannel-iface=kairos0", "--tls-san=10.1.0.2")


def test_the_config_file_sets_k3s_paths_and_ports() -> None:
    keys = {"data-dir": "/data", "write-kubeconfig": "/admin.yaml", "https-listen-port": 7443, "disable-agent": True}
    launch = launched(Role.CLUSTER_INIT, **keys, **{"kubelet-arg": ["healthz-port=10999", "max-pods=9"]})
    assert (launch.data_directory, launch.kubeconfig, launch.port) == ("/data", "/admin.yaml", 7443)
    assert (launch.health_port, launch.runs_node, launch.has_etcd) == (10999, False, True)


def test_a_secret_in_the_config_file_is_never_shown() -> None:
    launch = launched(Role.WORKER, token="hidden-in-a-file")
    assert "hidden-in-a-file" in launch.secrets
    assert "hidden-in-a-file" not in repr(launch)
    assert not any("hidden-in-a-file" in text for text in launch.arguments)


def test_a_flag_has_the_text_that_k3s_makes_of_its_value(disk: Disk) -> None:
    texts = {"12:30": "12:30", "2024-13-45": "2024-13-45", "0644": "420", "'0644'": "0644", "y": "true", "' a '": "a"}
    texts |= {"1e3": "1000", "1.0": "1", "1.10": "1.1", "1234567.0": "1.234567e+06", "0.00001": "1e-05", "089": "89"}
    write(disk, "config.yaml", "node-label:\n" + "".join(f"- {each}\n" for each in texts))
    assert flags(disk) == [f"--node-label={each}" for each in texts.values()]
