"""Settings that go back keep the objects, the backups and the flags."""

import json
import re
from types import SimpleNamespace

import pytest
from kairos_fleet.apply.dropped_flags import refuse_dropped_flags
from kairos_fleet.apply.layers import Layer, Selector, stack
from kairos_fleet.apply.limits import check_roles, keeping_limits
from kairos_fleet.apply.manifests import keeping_objects, manifests_in
from kairos_fleet.apply.snapshot_flags import keeping_snapshots
from kairos_fleet.cli.apply_reset import after_reset
from kairos_fleet.client.settings import values_for
from kairos_fleet.definition.master_settings import Kept
from kairos_fleet.definition.snapshot_retention import LOCAL, S3, with_present_retention
from kairos_fleet.rollout.planning import Machine

from kairos_app.doctor.partial_config import SettingText, file_text
from kairos_core import Identity, SecretStr
from kairos_core.config.machine_files import MachineFile
from kairos_core.interfaces.cluster_settings import SettingScope
from kairos_sdk.errors import OperationError

MASTER = Machine(peer=Identity(bytes(32)).peer_id, name="boss", is_master=True)
WORKER = Machine(peer=Identity(bytes([1]) * 32).peer_id, name="hand", is_master=False)
PATH = "/var/lib/rancher/k3s/server/manifests/shop.yaml"
DAILY = "p2p.retention.daily"
WEEKLY = "p2p.retention.weekly"
KEEP_ALL = "p2p.offsite.keep_all"


def layer(settings, *unset, role=""):
    values = {tuple(name.split(".")): SettingText(*[json.dumps(value)] * 2) for name, value in settings.items()}
    return Layer(Selector(role=role), values, unset)


def shown(layers, machine):
    return {".".join(key): json.loads(value.yaml) for key, value in values_for(layers, machine).items()}


@pytest.mark.parametrize(
    ("earlier", "present", "own", "result"),
    [
        ({"p2p.site": "a"}, {DAILY: 90}, {}, {"p2p.site": "a", DAILY: 90}),
        ({DAILY: 30, WEEKLY: 8}, {DAILY: 90, WEEKLY: 2}, {}, {DAILY: 90, WEEKLY: 8}),
        ({}, {DAILY: 3}, {}, {}),
        ({}, {DAILY: 3}, {DAILY: 2}, {DAILY: 3}),
        ({DAILY: 30}, {}, {DAILY: 90}, {}),
        ({KEEP_ALL: False}, {KEEP_ALL: True}, {}, {KEEP_ALL: True}),
        ({}, {"p2p.fleet.quota_mb": 9000}, {}, {"p2p.fleet.quota_mb": 9000}),
    ],
)
def test_no_limit_goes_down_with_the_other_settings(earlier, present, own, result):
    layers, _ = keeping_limits([layer(earlier)], [layer(present)], [MASTER], lambda _: own)
    assert shown(layers, MASTER) == result


def test_a_kept_limit_stays_on_the_machines_that_have_it():
    present = [layer({DAILY: 90, "p2p.site": "a"}), layer({}, "p2p.retention", role="worker")]
    layers, names = keeping_limits([], present, [MASTER, WORKER], lambda _: None)
    assert (names, shown(layers, MASTER), shown(layers, WORKER)) == ([DAILY], {DAILY: 90}, {})


@pytest.mark.parametrize(
    ("old", "change"),
    [
        ([], layer({DAILY: 90}, role="master")),
        ([], layer({KEEP_ALL: True}, role="worker")),
        ([layer({DAILY: 90})], layer({}, "p2p.retention", role="worker")),
    ],
)
def test_a_limit_for_only_one_role_is_refused(old, change):
    with pytest.raises(OperationError, match="would depend on the role"):
        check_roles(old, stack(old, change), [MASTER])


def test_a_limit_that_already_depends_on_the_role_is_reported_until_it_is_applied_to_both():
    old = [layer({DAILY: 90}, role="master")]
    [warning] = check_roles(old, stack(old, old[0]), [MASTER, WORKER])
    assert warning.startswith(f"{DAILY} depends on the role")
    assert not check_roles(old, stack(old, layer({DAILY: 90})), [MASTER, WORKER])


def test_the_outside_copy_of_one_role_may_keep_all():
    assert not check_roles([], [layer({"p2p.offsite.destination": "/nas", KEEP_ALL: True}, role="master")], [MASTER])


@pytest.mark.parametrize(
    ("earlier", "present", "own", "result"),
    [
        ([], [f"{LOCAL}=30", "--debug"], [], [f"{LOCAL}=30"]),
        (["--debug"], [f"{LOCAL} 30", f"{S3}=90"], [], ["--debug", f"{LOCAL}=30", f"{S3}=90"]),
        ([LOCAL, 10, "--debug"], [f"{LOCAL}='30'"], [], [LOCAL, 30, "--debug"]),
        ([f"{S3}=10"], [f"{LOCAL}=30"], [], [f"{S3}=30", f"{LOCAL}=30"]),
        ([f"{LOCAL}=90"], [f"{LOCAL}=0"], [], [f"{LOCAL}=0"]),
        ([f"{LOCAL}=10"], [], [f"{LOCAL}=30"], [f"{LOCAL}=30"]),
        ([], [f"{LOCAL}=30"], [f"{LOCAL}=90"], []),
        ([], [f"{LOCAL}=2"], [], []),
    ],
)
def test_k3s_keeps_its_snapshots_when_its_arguments_go_back(earlier, present, own, result):
    then, now = ([layer({"k3s.args": each})] for each in (earlier, present))
    layers, flags = keeping_snapshots(then, now, [MASTER, WORKER], lambda _: {"k3s.args": own})
    assert (shown(layers, MASTER), shown(layers, WORKER)) == ({"k3s.args": result}, {"k3s.args": earlier})
    assert bool(flags) == (result != earlier)


def test_a_reset_lowers_the_retention_of_k3s_only_if_the_command_says_so():
    def reset(present, new):
        return after_reset(present, new, SimpleNamespace(own_settings=lambda _: {}), [MASTER])

    present = [layer({"k3s.args": [f"{LOCAL}=30", "--v=2"]})]
    file = layer({"k3s.args": ["--debug"]})
    assert shown(reset(present, layer({})), MASTER) == {"k3s.args": [f"{LOCAL}=30"]}
    assert shown(reset(present, file), MASTER) == {"k3s.args": ["--debug", f"{LOCAL}=30"]}
    assert reset(reset(present, file), file) == reset(present, file)
    assert shown(reset(present, layer({}, "k3s.args")), MASTER) == {}
    assert shown(reset(present, layer({"k3s.args": [f"{LOCAL}=9"]})), MASTER) == {"k3s.args": [f"{LOCAL}=9"]}


def test_a_restored_master_keeps_the_retention_that_it_has_inherited():
    def table(count):
        return {LOCAL: Kept(scope=SettingScope.SHARED, shown=str(count), value=SecretStr(f"{LOCAL}={count}"))}

    assert with_present_retention({}, table(30)) == with_present_retention(table(10), table(30)) == table(30)
    assert with_present_retention(table(90), table(30)) == table(90)
    assert with_present_retention(table(2), {}) == table(2)


def test_an_earlier_manifest_gets_only_those_later_objects_that_exist():
    def manifest(*documents):
        file = MachineFile(path=PATH, content=SecretStr("---\n".join(documents)), permissions="0640")
        return Layer(Selector(), {("p2p", "files", PATH): file_text(file)})

    old, new, claim, secret = (
        f"kind: {kind}\nmetadata: {{name: a}} # {note}\n"
        for kind, note in (("Pod", "old"), ("Pod", "new"), ("PersistentVolumeClaim", "é"), ("Secret", ""))
    )
    existing = {PATH: {"Pod a", "PersistentVolumeClaim a"}}
    [kept], names = keeping_objects([manifest(old)], [manifest(new, claim, secret)], existing)
    assert names == {PATH: ["PersistentVolumeClaim a"]}
    assert manifests_in(kept.values) == {PATH: f"{old}---\n{claim}"}
    assert kept == manifest(old, claim)


def apply_flags(before, after, *unset):
    old = [layer({"k3s.args": before})]
    new = layer({"k3s.args": after}, *unset)
    refuse_dropped_flags(new, [(values_for(old, MASTER), values_for(stack(old, new), MASTER))])


@pytest.mark.parametrize(
    ("before", "after", "complete"),
    [
        (["--kubelet-arg=max-pods=200"], ["--debug"], ["--kubelet-arg=max-pods=200", "--debug"]),
        (["--kubelet-arg", "a=1"], ["--kubelet-arg=b=1"], ["--kubelet-arg a=1", "--kubelet-arg=b=1"]),
        (["--disable=traefik,coredns"], ["--disable=coredns"], ["--disable=traefik", "--disable=coredns"]),
        (["--debug --v=2"], ["--v=3"], ["--debug", "--v=3"]),
        (["--debug"], [], ["--debug"]),
    ],
)
def test_a_list_without_an_applied_flag_is_refused_until_it_is_complete_or_unset(before, after, complete):
    with pytest.raises(OperationError, match=re.escape(f"k3s.args: {json.dumps(complete)}\n")):
        apply_flags(before, after)
    apply_flags(before, complete)
    apply_flags(before, after, "k3s.args")


def test_a_flag_may_get_another_value():
    apply_flags(["--kubelet-arg=max-pods=200", "--node-label a=1"], ["--node-label=a=2", "--kubelet-arg=max-pods=250"])
