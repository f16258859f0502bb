"""Which flags belong to the cluster, and how a master inherits them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from kairos_engine_k3s import K3sEngine, ServerSettings
from kairos_engine_k3s.binary import PROGRAM
from kairos_engine_k3s.configuration import USUAL
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME

from kairos_core import Attachment, EngineError, ExternalDatastoreError, Join, NodePlan, Role, SecretStr, Snapshot
from kairos_core.interfaces.cluster_settings import SettingScope
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_testing.supervisors import FakeSupervisor

PLAN = NodePlan(Role.MASTER, "a", Attachment(node_ip="127.0.0.1"), cluster_token=SecretStr("the-token"))
DATABASE = "--datastore-endpoint=postgres://k3s:hunter2@db/k3s"


def engine(root: Path, *arguments: str, supervisor: FakeSupervisor | None = None, **more: Any) -> K3sEngine:
    Disk(HOME, root).write(File(PROGRAM, '#!/bin/sh\necho "k3s version v1.34.1+k3s1 (a562d090)"\n', 0o755))
    settings = ServerSettings.checked({"args": list(arguments), **more})
    return K3sEngine(settings, root=root, supervisor=supervisor or FakeSupervisor())


def shown(k3s: K3sEngine) -> dict[str, str]:
    return {each.name: each.shown for each in k3s.cluster_settings().own()}


def heir(k3s: K3sEngine, *arguments: str) -> K3sEngine:
    found = k3s.cluster_settings().among({"k3s.args": list(arguments)})
    k3s.cluster_settings().inherit({each.name: each.value for each in found})
    return k3s


def steps(k3s: K3sEngine, plan: NodePlan = PLAN) -> dict[str, str]:
    return {step.text: step.why for step in k3s.preview(plan).steps}


def test_own_settings_come_from_arguments_variables_and_the_files_of_k3s(tmp_path: Path) -> None:
    Disk(HOME, tmp_path).write(File(USUAL, "secrets-encryption: true\ncluster-domain: old\ndisable: [traefik]"))
    Disk(HOME, tmp_path).write(File(f"{USUAL}.d/more.yaml", "disable+: [servicelb]"))
    k3s = engine(tmp_path, "--cluster-domain new", env={"K3S_DATASTORE_CAFILE": "/ca.pem"}, embedded_registry=True)
    assert shown(k3s) == {
        "--cluster-domain": "new",
        "--datastore-cafile": "/ca.pem",
        "--disable=servicelb": "true",
        "--disable=traefik": "true",
        "--embedded-registry": "true",
        "--secrets-encryption": "true",
    }


@pytest.mark.parametrize(
    "argument",
    [
        "--node-ip=10.0.0.1",
        "--data-dir=/data",
        "--token=secret",
        "--node-label=a=b",
        "--kubelet-arg=max-pods=200",
        "--kube-apiserver-arg=advertise-address=10.0.0.1",
        "--etcd-arg=listen-metrics-urls=http://10.0.0.1:2381",
        "--apiserver-lb-policy=weighted-random",
        "--later-iface=eth1",
        "--node-later=a",
        "--service-cidr=10.43.0.0/16",
        "--secrets-encryption=false",
    ],
)
def test_defaults_and_flags_of_one_machine_are_left_out(tmp_path: Path, argument: str) -> None:
    assert shown(engine(tmp_path, argument)) == {}


@pytest.mark.parametrize(
    "arguments",
    [
        ["--helm-controller-arg=job-image=a/b"],
        ["--etcd-snapshot-reconcile-interval=1m"],
        ["--etcd-snapshot-restrictions=s3-bucket", "--etcd-snapshot-restrictions=snapshot-dir"],
        ["--switch-of-a-later-k3s"],
        ["--list-of-a-later-k3s=a", "--list-of-a-later-k3s=b"],
    ],
)
def test_a_later_master_inherits_the_flags_of_current_and_later_releases(tmp_path: Path, arguments: list[str]) -> None:
    found = steps(heir(engine(tmp_path), *arguments))
    assert all("every master inherits" in found[each] for each in arguments)


def test_the_workers_restart_for_an_unknown_flag_of_the_cluster(tmp_path: Path) -> None:
    settings = engine(tmp_path, "--flag-of-a-later-k3s=1").cluster_settings()
    [setting] = settings.own()
    assert settings.is_read_by_workers(setting.name)


def test_an_unknown_key_of_the_config_file_is_shared_only_if_k3s_has_that_flag(tmp_path: Path) -> None:
    k3s = engine(tmp_path)
    refuses = 'case "$*" in *--misspelt=*) echo "flag provided but not defined: -misspelt"; exit 1;; esac'
    Disk(HOME, tmp_path).write(File(PROGRAM, f"#!/bin/sh\n{refuses}\n", 0o755))
    Disk(HOME, tmp_path).write(File(USUAL, "misspelt: 1\nflag-of-a-later-k3s: 2\n"))
    assert shown(k3s) == {"--flag-of-a-later-k3s": "2"}


def test_a_later_master_inherits_the_variables_of_flannel(tmp_path: Path) -> None:
    first = engine(tmp_path, env={"K3S_FLANNEL_VXLAN_PORT": "4789"})
    assert shown(first) == {"K3S_FLANNEL_VXLAN_PORT": "4789"}
    later = engine(tmp_path)
    later.cluster_settings().inherit({each.name: each.value for each in first.cluster_settings().own()})
    assert steps(later).keys() == steps(first).keys()
    assert "inherits" in steps(later)["K3S_FLANNEL_VXLAN_PORT=***"]
    assert "4789/udp" in later.inbound(PLAN).ports


def test_a_worker_learns_the_port_of_flannel_from_the_masters_settings_or_from_k3s(tmp_path: Path) -> None:
    worker = NodePlan(Role.WORKER, "a", Attachment(), join=Join("https://10.0.0.1:6443", SecretStr("token")))
    assert "4789/udp" in engine(tmp_path, env={"K3S_FLANNEL_VXLAN_PORT": "4789"}).inbound(worker).ports
    settings = '{"Backend": {"Type": "vxlan", "VNI": 1, "Port": 4790}}'
    Disk(HOME, tmp_path).write(File(f"{DATA_DIRECTORY}/agent/etc/flannel/net-conf.json", settings))
    assert engine(tmp_path).inbound(worker).ports == ("10250/tcp", "8472/udp", "4790/udp")


def test_a_default_counts_if_the_cluster_has_another_value(tmp_path: Path) -> None:
    k3s = heir(engine(tmp_path, "--service-cidr=10.43.0.0/16"), "--service-cidr=10.99.0.0/16")
    assert shown(k3s) == {"--service-cidr": "10.43.0.0/16"}


def test_a_part_of_a_cloud_config_has_settings_of_every_scope(tmp_path: Path) -> None:
    values = {
        "k3s.args": ["--secrets-encryption", "--service-node-port-range 80-90", "--node-taint=a=b:NoSchedule"],
        "k3s.env.K3S_DATASTORE_ENDPOINT": "sqlite:///other.db",
        "k3s-agent.args": ["--node-label=a=b", "--node-taint=c=d:NoSchedule", "--debug"],
    }
    assert {(each.name, each.scope, each.role) for each in engine(tmp_path).cluster_settings().among(values)} == {
        ("--datastore-endpoint", SettingScope.CREATION, Role.MASTER),
        ("--secrets-encryption", SettingScope.PERMANENT, Role.MASTER),
        ("--service-node-port-range", SettingScope.SHARED, Role.MASTER),
        ("--node-taint", SettingScope.REGISTRATION, Role.MASTER),
        ("--node-taint", SettingScope.REGISTRATION, Role.WORKER),
    }


@pytest.mark.parametrize(
    ("argument", "expected"),
    [
        (DATABASE, "postgres://k3s@db/k3s"),
        ("--datastore-endpoint=mysql://k3s:h@u/n?t@tcp(db:3306)/k3s", "mysql://k3s@tcp(db:3306)/k3s"),
        ("--datastore-endpoint=postgres://db/k3s?password=a@b&search_path=x", "postgres://db/k3s?search_path=x"),
        ("--datastore-endpoint=nats://hunter2@db:4222", "nats://db:4222"),
        ("--etcd-s3-secret-key=hunter2", "***"),
    ],
)
def test_secrets_are_not_shown(tmp_path: Path, argument: str, expected: str) -> None:
    assert list(shown(engine(tmp_path, argument)).values()) == [expected]


def test_only_files_that_the_user_must_provide_are_named(tmp_path: Path) -> None:
    options = (
        "audit-policy-file=/etc/audit.yaml",
        "audit-log-path=/var/log/audit.log",
        f"service-account-key-file={DATA_DIRECTORY}/server/tls/service.key",
    )
    own = engine(tmp_path, *(f"--kube-apiserver-arg={each}" for each in options)).cluster_settings().own()
    assert [file for each in own for file in each.files] == ["/etc/audit.yaml"]


def test_a_master_inherits_what_it_lacks_even_after_going_back_to_earlier_arguments(tmp_path: Path) -> None:
    k3s = engine(tmp_path, "--kube-apiserver-arg=v=4", "--disable=traefik")
    heir(k3s, "--kube-apiserver-arg=v=2", "'--kube-apiserver-arg=oidc-username-prefix=a b'", "--disable=servicelb")
    k3s.use_arguments(k3s.arguments())
    found = steps(k3s)
    assert "--kube-apiserver-arg=v=2" not in found
    assert found["--kube-apiserver-arg=v=4"] == found["--disable=traefik"] == "k3s.args"
    assert "inherits" in found["--kube-apiserver-arg=oidc-username-prefix=a b"]
    assert "inherits" in found["--disable=servicelb"]
    assert set(shown(k3s)) == {"--kube-apiserver-arg=v", "--disable=traefik"}


def test_a_disabled_section_inherits_but_a_worker_does_not(tmp_path: Path) -> None:
    k3s = heir(engine(tmp_path, "--debug", enabled=False), "--secrets-encryption")
    assert {"--secrets-encryption", "--debug"} & set(steps(k3s)) == {"--secrets-encryption"}
    worker = NodePlan(Role.WORKER, "a", Attachment(), join=Join("https://10.0.0.1:6443", SecretStr("token")))
    assert "--secrets-encryption" not in steps(k3s, worker)


def test_unknown_names_and_flags_under_another_name_are_skipped(tmp_path: Path) -> None:
    k3s = engine(tmp_path)
    k3s.cluster_settings().inherit({"--data-dir": SecretStr("--data-dir=/x"), "--cluster-dns": SecretStr("--debug")})
    assert steps(k3s) == steps(engine(tmp_path))


async def test_inherited_settings_decide_on_ports_and_the_datastore(tmp_path: Path) -> None:
    flags = ("--flannel-backend=wireguard-native", "--service-cidr=10.99.0.0/16", DATABASE)
    k3s = heir(engine(tmp_path), *flags)
    assert k3s.preview(PLAN).inbound == engine(tmp_path, *flags).preview(PLAN).inbound
    assert k3s.preview(PLAN).inbound != engine(tmp_path).preview(PLAN).inbound
    assert "inherits" in steps(k3s)["K3S_DATASTORE_ENDPOINT=***"]
    assert "hunter2" not in str(k3s.preview(PLAN))
    with pytest.raises(ExternalDatastoreError):
        await k3s.datastore().check(
            Snapshot(engine="k3s", version="v1.34.1", kind="sqlite", cluster_uid="u", node_name="a"), PLAN
        )


async def test_inheriting_what_already_runs_restarts_nothing(tmp_path: Path) -> None:
    flags = ("--service-cidr=10.99.0.0/16", "--disable=traefik,servicelb", DATABASE, "--secrets-encryption")
    supervisor = FakeSupervisor()
    await engine(tmp_path, *flags, "--debug", supervisor=supervisor).apply(PLAN)
    for own in (flags, flags[1:2], ()):
        await heir(engine(tmp_path, *own, "--debug", supervisor=supervisor), *flags).apply(PLAN)
    assert [call for call in supervisor.orders() if "restart" in call] == ["restart k3s"]


async def test_a_master_with_an_external_database_needs_no_local_data(tmp_path: Path) -> None:
    disk, supervisor = Disk(HOME, tmp_path), FakeSupervisor()
    disk.remember(data_directory=DATA_DIRECTORY)
    disk.write(File(f"{DATA_DIRECTORY}/server/token", "the-token"))
    await engine(tmp_path, DATABASE, supervisor=supervisor).apply(PLAN)
    assert supervisor.orders() == ["restart k3s"]


async def test_a_backup_is_checked_against_the_binary_that_is_installed(tmp_path: Path) -> None:
    k3s = engine(tmp_path)
    Disk(HOME, tmp_path).write(File(f"{HOME.state}/upgrade.json", '{"version": "v1.36.1+k3s1"}'))
    snapshot = Snapshot(engine="k3s", version="v1.35.1+k3s1", kind="sqlite", cluster_uid="u", node_name="a")
    with pytest.raises(EngineError, match=r"this machine has v1\.34\.1"):
        await k3s.datastore().check(snapshot, PLAN)
