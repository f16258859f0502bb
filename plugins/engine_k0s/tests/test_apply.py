"""Tests of what the k0s engine's `apply` method changes and keeps. A fake service supervisor records the calls."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from kairos_engine_k0s import ControllerSettings, K0sEngine, WorkerSettings
from kairos_engine_k0s.tokens import format_tokens, with_host

from kairos_core import (
    Attachment,
    EngineError,
    EngineState,
    Finding,
    Join,
    Manifest,
    NodePlan,
    Role,
    SecretStr,
    Severity,
)
from kairos_testing.supervisors import FakeSupervisor

Make = Callable[..., str]
MASTER = NodePlan(Role.MASTER, "a", Attachment(node_ip="10.1.0.7"))
FIRST = replace(MASTER, role=Role.CLUSTER_INIT)
REJOINING = replace(FIRST, rejoin="https://10.1.0.2:6443")


class Machine:
    """A machine with a dummy k0s binary that is never run."""

    def __init__(self, root: Path) -> None:
        self.root, self.supervisor = root, FakeSupervisor()
        self.write("usr/local/bin/k0s", "")
        os.chmod(root / "usr/local/bin/k0s", 0o755)

    def engine(self, *args: str, **network: object) -> K0sEngine:
        """Return a new engine object, to simulate a restart of the Kairos agent."""
        config = {"spec": {"network": network}} if network else {}
        settings = ControllerSettings(args=args, config=config), WorkerSettings(args=args)
        return K0sEngine(*settings, root=self.root, supervisor=self.supervisor)

    def write(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def _worker(token: str) -> NodePlan:
    return NodePlan(Role.WORKER, "a", Attachment(), join=Join("https://10.1.0.2:6443", SecretStr(token)))


async def test_applying_an_unchanged_configuration_does_not_restart_k0s(machine: Machine) -> None:
    await machine.engine().apply(MASTER)
    assert machine.supervisor.orders() == ["restart k0scontroller"]
    await machine.engine().apply(MASTER)
    assert machine.supervisor.orders() == ["start k0scontroller"]


async def test_changing_the_arguments_or_k0s_yaml_restarts_k0s(machine: Machine) -> None:
    await machine.engine().apply(MASTER)
    await machine.engine("--debug").apply(MASTER)
    await machine.engine("--debug").apply(replace(MASTER, tls_names=("extra.example",)))
    assert machine.supervisor.orders() == ["restart k0scontroller"] * 3
    assert "extra.example" in (machine.root / "etc/k0s/k0s.yaml").read_text()


async def test_manifests_are_added_and_removed_without_a_restart(machine: Machine) -> None:
    await machine.engine().apply(MASTER)
    place = replace(MASTER.attachment, manifests=(Manifest("vip.yaml", "kind: DaemonSet\n"),))
    await machine.engine().apply(replace(MASTER, attachment=place))
    deployed = machine.root / "var/lib/k0s/manifests/kairos/vip.yaml"
    assert deployed.read_text() == "kind: DaemonSet\n"
    await machine.engine().apply(MASTER)
    assert not deployed.exists()
    assert machine.supervisor.orders() == ["restart k0scontroller", "start k0scontroller", "start k0scontroller"]


async def test_a_new_join_token_restarts_k0s_only_if_the_node_has_not_joined_yet(
    machine: Machine, make_token: Make
) -> None:
    tokens = [make_token("kubelet-bootstrap", "https://10.1.0.1:6443", secret) for secret in ("one", "two", "three")]
    await machine.engine().apply(_worker(tokens[0]))
    await machine.engine().apply(_worker(tokens[1]))
    assert machine.supervisor.orders() == ["restart k0sworker", "restart k0sworker"]
    machine.write("var/lib/k0s/kubelet.conf", "")
    await machine.engine().apply(_worker(tokens[2]))
    assert machine.supervisor.orders() == ["start k0sworker"]
    assert (machine.root / "etc/k0s/token").stat().st_mode & 0o777 == 0o600


IN_CLUSTER_ONE = "clusters: [{cluster: {certificate-authority-data: T05FCg==}}]"


async def test_apply_changes_nothing_for_the_users_token_of_another_cluster(machine: Machine, make_token: Make) -> None:
    one, two = (make_token("kubelet-bootstrap", "https://10.1.0.1:6443", authority=each) for each in ("ONE\n", "TWO\n"))
    plan = NodePlan(Role.WORKER, "a", Attachment())
    await machine.engine(one).apply(plan)
    machine.write("var/lib/k0s/kubelet.conf", IN_CLUSTER_ONE)
    machine.supervisor.orders()
    with pytest.raises(EngineError, match="another k0s cluster"):
        await machine.engine(two).apply(plan)
    assert machine.supervisor.orders() == []
    assert (machine.root / "etc/k0s/token").read_text() == one


async def test_a_master_of_one_cluster_joins_another_only_as_a_worker(machine: Machine, make_token: Make) -> None:
    await machine.engine().apply(MASTER)
    of_cluster = ("etcd/member/snap/db", "pki/ca.key", "kubelet/pki/kubelet-client-current.pem")
    for name in (*of_cluster, "worker-profile.yaml", "images/bundle.tar"):
        machine.write(f"var/lib/k0s/{name}", "")
    machine.write("var/lib/k0s/pki/ca.crt", "ONE\n")
    machine.write("var/lib/k0s/kubelet.conf", IN_CLUSTER_ONE)
    machine.write("etc/cni/net.d/10-kuberouter.conflist", "")
    machine.supervisor.orders()
    plan = _worker(make_token("kubelet-bootstrap", "https://10.1.0.1:6443", authority="TWO\n"))
    with pytest.raises(EngineError, match="another k0s cluster"):
        await machine.engine().apply(replace(plan, role=Role.HA))
    assert machine.supervisor.orders() == []

    await machine.engine().apply(plan)
    assert machine.supervisor.orders() == ["stop k0scontroller", "stop k0sworker", "restart k0sworker"]
    data = machine.root / "var/lib/k0s"
    files = {str(each.relative_to(data)) for each in data.rglob("*") if each.is_file()}
    assert {name for name in files if ".until-" not in name} == {"images/bundle.tar"}
    assert {re.sub(r"\.until-[\d-]+", "", name) for name in files} >= set(of_cluster)
    assert not list((machine.root / "etc/cni/net.d").iterdir())


async def test_a_ca_left_by_a_failed_join_does_not_block_joining_another_cluster(
    machine: Machine, make_token: Make
) -> None:
    machine.write("var/lib/k0s/pki/ca.crt", "ONE\n")
    await machine.engine().apply(_worker(make_token("kubelet-bootstrap", "https://10.1.0.1:6443", authority="TWO\n")))
    assert machine.supervisor.orders() == ["restart k0sworker"]
    assert not (machine.root / "var/lib/k0s/pki/ca.crt").exists()


async def test_a_node_runs_only_one_k0s_service_after_a_role_change(machine: Machine, make_token: Make) -> None:
    await machine.engine().apply(_worker(make_token("kubelet-bootstrap", "https://10.1.0.1:6443")))
    await machine.engine().apply(MASTER)
    assert machine.supervisor.orders() == ["restart k0sworker", "stop k0sworker", "restart k0scontroller"]
    assert not (machine.root / "etc/units/k0sworker").exists()
    assert not (machine.root / "etc/k0s/token").exists()


async def test_a_master_that_becomes_a_worker_backs_up_its_etcd_data(machine: Machine, make_token: Make) -> None:
    await machine.engine().apply(MASTER)
    machine.write("var/lib/k0s/etcd/member/snap/db", "data")
    machine.write("var/lib/k0s/pki/ca.key", "key")
    await machine.engine().apply(_worker(make_token("kubelet-bootstrap", "https://10.1.0.1:6443")))
    assert [each.parent.name[:10] for each in (machine.root / "var/lib/k0s").glob("*/ca.key")] == ["pki.until-"]
    (kept,) = (machine.root / "var/lib/k0s").glob("etcd*/member/snap/db")
    assert kept.parents[2].name.startswith("etcd.until-")


DUAL_STACK = {"enabled": True, "IPv6podCIDR": "fd42::/108", "IPv6serviceCIDR": "fd43::/108"}
BOTH_ADDRESSES = "--kubelet-extra-args=--node-ip=10.1.0.7,fd00::7"


async def test_dual_stack_with_one_address_is_refused_before_anything_is_written(machine: Machine) -> None:
    with pytest.raises(EngineError, match=r"only 10\.1\.0\.7\. Add .*--node-ip=IPV4,IPV6 to this machine's k0s\.args"):
        await machine.engine(dualStack=DUAL_STACK).apply(MASTER)
    assert [each.name for each in machine.root.iterdir()] == ["usr"]
    [(keys, _)] = ControllerSettings(config={"spec": {"network": {"dualStack": DUAL_STACK}}}).find_mistakes()
    assert keys[-1] == "dualStack"


@pytest.mark.parametrize(
    ("args", "network"),
    [
        ((BOTH_ADDRESSES,), {}),
        (("--kubelet-extra-args=--node-ip=",), {}),  # k0s then looks both up
        (("--disable-components=network-provider",), {}),
        ((), {"provider": "calico"}),
        ((), {"provider": "custom"}),
        ((), {"kuberouter": {"extraArgs": {"enable-ipv6": "false"}}}),
        ((), {"kuberouter": {"rawArgs": ["--enable-ipv6=false"]}}),
        ((), {"dualStack": DUAL_STACK | {"enabled": False}}),
    ],
)
async def test_dual_stack_that_works_gets_no_refusal_and_no_warning(
    machine: Machine, args: tuple[str, ...], network: dict[str, object]
) -> None:
    network = {"dualStack": DUAL_STACK} | network
    await machine.engine(*args, **network).apply(MASTER)
    assert machine.supervisor.orders() == ["restart k0scontroller"]
    assert not list(ControllerSettings(args=args, config={"spec": {"network": network}}).find_mistakes())


@pytest.mark.parametrize("flag", ["--enable-worker=false", "--enable-cloud-provider"])
async def test_dual_stack_needs_no_second_address_where_kairos_sets_none_in_a_node(machine: Machine, flag: str) -> None:
    await machine.engine(flag, dualStack=DUAL_STACK).apply(MASTER)
    assert machine.supervisor.orders() == ["restart k0scontroller"]


async def test_a_worker_needs_two_addresses_only_if_its_masters_say_so(machine: Machine, make_token: Make) -> None:
    plan = replace(_worker(make_token("kubelet-bootstrap", "https://10.1.0.1:6443")), attachment=MASTER.attachment)
    await machine.engine(dualStack=DUAL_STACK).apply(plan)  # the masters may have Calico
    plan = replace(plan, pod_ranges=("10.244.0.0/16", "fd42::/108"))
    with pytest.raises(EngineError, match=r"k0s-worker\.args"):
        await machine.engine().apply(plan)
    await machine.engine(BOTH_ADDRESSES).apply(plan)
    assert machine.supervisor.orders() == ["restart k0sworker"] * 2


def _served(machine: Machine, make_token: Make, *data: str) -> str:
    """Write a ready master's tokens and the given data files; return the controller token."""
    tokens = {role: make_token(role, "https://10.1.0.7:9443") for role in ("controller", "worker")}
    machine.write("var/lib/kairos/engine_k0s/tokens.json", json.dumps(tokens))
    for name in data:
        machine.write(f"var/lib/k0s/{name}", "")
    return tokens["controller"]


async def test_the_first_master_saves_a_token_for_rejoining_without_a_restart(
    machine: Machine, make_token: Make
) -> None:
    await machine.engine().apply(FIRST)
    token = _served(machine, make_token, "pki/ca.key", "etcd/member/snap/db")
    await machine.engine().apply(REJOINING)
    assert machine.supervisor.orders() == ["restart k0scontroller", "start k0scontroller"]
    assert (machine.root / "etc/units/k0scontroller").read_text().endswith(" --token-file=/etc/k0s/token")
    assert (machine.root / "etc/k0s/token").read_text() == with_host(token, "10.1.0.2")


async def test_a_first_master_without_saved_state_rejoins_with_a_provided_token(
    machine: Machine, make_token: Make
) -> None:
    with pytest.raises(EngineError, match="k0s token create --role=controller"):
        await machine.engine().apply(replace(REJOINING, cluster_token=SecretStr("not-of-k0s")))
    assert machine.supervisor.orders() == []
    await machine.engine("--token-file=/root/token").apply(REJOINING)
    token = make_token("controller-bootstrap", "https://10.1.0.3:9443")
    await machine.engine().apply(replace(REJOINING, cluster_token=format_tokens({"controller": token})))
    assert (machine.root / "etc/k0s/token").read_text() == with_host(token, "10.1.0.2")


async def test_k0s_is_not_started_on_a_master_that_lost_only_its_ca_key(machine: Machine, make_token: Make) -> None:
    await machine.engine().apply(FIRST)
    _served(machine, make_token, "etcd/member/snap/db")
    with pytest.raises(EngineError, match=r"ca\.key is missing"):
        await machine.engine().apply(REJOINING)


def _install_useradd(machine: Machine, script: str = "") -> None:
    machine.write("etc/passwd", "etcd:x:999:\n")
    add = f'for name; do :; done; echo "$name:$*" >> {machine.root}/etc/passwd'
    machine.write("usr/sbin/useradd", f"#!/bin/sh\n{script or add}\n")
    os.chmod(machine.root / "usr/sbin/useradd", 0o755)


def _users_finding(machine: Machine) -> Finding:
    return next(finding for finding in machine.engine().examine([MASTER]) if finding.check == "k0s users")


async def test_a_new_controller_gets_the_missing_system_users(machine: Machine) -> None:
    _install_useradd(machine)
    await machine.engine().apply(MASTER)
    users = [line.split(":") for line in (machine.root / "etc/passwd").read_text().splitlines()]
    assert [user[0] for user in users] == ["etcd", "konnectivity-server", "kube-apiserver", "kube-scheduler"]
    assert users[1][1].startswith("--system ")
    assert _users_finding(machine).verdict is Severity.OK


@pytest.mark.parametrize("reason", ["it has data", "useradd fails"])
async def test_doctor_reports_a_controller_that_runs_without_its_system_users(machine: Machine, reason: str) -> None:
    _install_useradd(machine, "exit 1" if reason == "useradd fails" else "")
    if reason == "it has data":
        machine.write("var/lib/k0s/pki/ca.key", "")
    await machine.engine().apply(MASTER)
    assert machine.supervisor.orders() == ["restart k0scontroller"]
    finding = _users_finding(machine)
    assert finding.verdict is Severity.NOTE
    assert "for u in konnectivity-server kube-apiserver kube-scheduler;" in finding.remedy


async def test_the_status_shows_the_error_message_when_k0s_exits(machine: Machine, make_token: Make) -> None:
    token = make_token("kubelet-bootstrap", "https://10.1.0.1:6443")
    engine = machine.engine()
    assert (await engine.status()).state is EngineState.ABSENT
    await engine.apply(_worker(token))
    machine.supervisor.runs, machine.supervisor.words = False, f"Error: cannot use {token}"
    status = await engine.status()
    assert status.state is EngineState.FAILED
    assert status.message == "k0s has ended; k0s says: cannot use …"


async def test_the_status_is_starting_until_the_controller_writes_its_files(machine: Machine) -> None:
    engine = machine.engine()
    await engine.apply(MASTER)
    assert (await engine.status()).state is EngineState.STARTING
    machine.supervisor.words = "Error: wrong token type kubelet-bootstrap, expected type: controller-bootstrap"
    status = await engine.status()
    assert status.state is EngineState.FAILED
    assert "one for the other role" in status.message


async def test_removing_the_engine_restores_a_preexisting_k0s_yaml(machine: Machine) -> None:
    machine.write("etc/k0s/k0s.yaml", "kind: ClusterConfig\n")
    engine = machine.engine()
    await engine.apply(MASTER)
    await engine.remove()
    assert machine.supervisor.orders() == ["restart k0scontroller", "stop k0scontroller"]
    left = {str(file.relative_to(machine.root)) for file in machine.root.rglob("*") if file.is_file()}
    assert left == {"usr/local/bin/k0s", "etc/k0s/k0s.yaml"}
    assert (machine.root / "etc/k0s/k0s.yaml").read_text() == "kind: ClusterConfig\n"


@pytest.mark.parametrize("flag", ["--kubelet-root-dir=/srv", "--kubelet-extra-args=--root-dir=/srv"])
async def test_a_removal_deletes_only_the_kubelets_files_in_its_chosen_directory(machine: Machine, flag: str) -> None:
    await machine.engine(flag).apply(MASTER)
    for name in ("pki/kubelet-client-current.pem", "pods/1/token", "cpu_manager_state", "pki/mine.pem", "photos/1"):
        machine.write(f"srv/{name}", "")
    await machine.engine().remove()  # the settings may have changed since
    left = {str(file.relative_to(machine.root)) for file in machine.root.glob("srv/**/*") if file.is_file()}
    assert left == {"srv/pki/mine.pem", "srv/photos/1"}
    assert not list(machine.root.rglob("kubelet.json*"))


async def test_k0s_reset_stops_the_pods_in_the_users_container_runtime(machine: Machine) -> None:
    await machine.engine("--cri-socket=remote:unix:///run/crio.sock").apply(MASTER)
    machine.write("var/lib/k0s/pki/ca.key", "")
    machine.write("usr/local/bin/k0s", f'#!/bin/sh\necho "$3" >{machine.root}/flag')
    await machine.engine().remove()
    assert (machine.root / "flag").read_text() == "--cri-socket=remote:unix:///run/crio.sock\n"


async def test_an_error_of_k0s_reset_stops_the_removal_only_while_data_is_left(machine: Machine) -> None:
    engine = machine.engine()
    await engine.apply(MASTER)
    machine.write("var/lib/k0s/pki/ca.key", "")
    machine.write("usr/local/bin/k0s", "#!/bin/sh\necho 'Error: no service' >&2; exit 1")
    with pytest.raises(EngineError, match="no service"):
        await engine.remove()
    # k0s only empties a data directory that is a mount point.
    machine.write("usr/local/bin/k0s", f"#!/bin/sh\nrm -r {machine.root}/var/lib/k0s/*; exit 1")
    await engine.remove()
    assert await engine.service() is None
