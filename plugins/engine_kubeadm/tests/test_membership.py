"""When kubeadm creates a cluster, joins one, or must not run."""

from dataclasses import replace

import pytest
from kairos_engine_kubeadm.membership import Action, FoundFiles, Membership, next_action
from kairos_engine_kubeadm.tokens import JoinSecrets

from kairos_core import EngineError, Join, Role
from kairos_testing.plans import NETWORKS, plan_of

VPN, OTHER = NETWORKS["vpn"], "https://10.1.0.8:6443"
FIRST = plan_of(Role.CLUSTER_INIT, VPN)
SECRETS = replace(JoinSecrets.of_plan(FIRST), ca_hash="c" * 64)
FURTHER = plan_of(Role.HA, VPN, Join(OTHER, SECRETS.master_token()))
WORKER = plan_of(Role.WORKER, VPN, Join(OTHER, SECRETS.worker_token(0)))
REJOINING = replace(FIRST, rejoin=OTHER)

AS_MASTER = Membership(is_master=True, address="10.1.0.7", ca_hash="c" * 64, secret=SECRETS.secret, is_complete=True)
AS_WORKER = replace(AS_MASTER, is_master=False, secret="")
ELSEWHERE = replace(AS_MASTER, ca_hash="d" * 64, secret="e" * 64)

EMPTY = FoundFiles(has_kubeconfig=False, has_etcd_data=False, etcd_directory="/var/lib/etcd")
KUBECONFIG, ETCD = replace(EMPTY, has_kubeconfig=True), replace(EMPTY, has_etcd_data=True)
BOTH = replace(KUBECONFIG, has_etcd_data=True)

ACTIONS = {
    "new first master": (FIRST, None, EMPTY, Action.INIT),
    "new worker": (WORKER, None, EMPTY, Action.JOIN),
    "running first master": (REJOINING, AS_MASTER, BOTH, Action.NOTHING),
    "running further master": (FURTHER, AS_MASTER, BOTH, Action.NOTHING),
    "worker with a new address": (WORKER, replace(AS_WORKER, address="10.1.0.9"), KUBECONFIG, Action.NOTHING),
    "interrupted init": (FIRST, replace(AS_MASTER, ca_hash="", is_complete=False), BOTH, Action.INIT),
    "interrupted join": (WORKER, replace(AS_WORKER, is_complete=False), KUBECONFIG, Action.JOIN),
    "first master without data": (REJOINING, AS_MASTER, KUBECONFIG, Action.JOIN),
    "first master without anything": (REJOINING, None, EMPTY, Action.JOIN),
    "worker without files": (WORKER, AS_WORKER, EMPTY, Action.JOIN),
    "promoted worker": (FURTHER, AS_WORKER, KUBECONFIG, Action.JOIN),
    "replaced master": (WORKER, AS_MASTER, BOTH, Action.JOIN),
    "worker of an earlier cluster": (WORKER, replace(AS_WORKER, ca_hash="d" * 64), KUBECONFIG, Action.JOIN),
    "first master of a new generation": (FIRST, ELSEWHERE, BOTH, Action.INIT),
}

REFUSALS = {
    "somebody else's worker": (WORKER, None, KUBECONFIG, "kubeadm reset"),
    "somebody else's etcd": (FIRST, None, ETCD, "kubeadm reset"),
    "only master without data": (FIRST, AS_MASTER, KUBECONFIG, "will not create a second cluster"),
    "interrupted rejoin": (FIRST, replace(AS_MASTER, is_complete=False), EMPTY, "will not create a second cluster"),
    "master without /etc": (FURTHER, AS_MASTER, ETCD, "lost its files in /etc/kubernetes"),
    "master that moved": (FURTHER, replace(AS_MASTER, address="10.1.0.9"), BOTH, "from 10.1.0.9 to 10.1.0.7"),
}


@pytest.mark.parametrize(("plan", "record", "found", "action"), ACTIONS.values(), ids=ACTIONS)
def test_the_kubeadm_command_depends_on_the_desired_state_and_existing_files(plan, record, found, action):
    assert next_action(plan, JoinSecrets.of_plan(plan), record, found) is action


@pytest.mark.parametrize(("plan", "record", "found", "message"), REFUSALS.values(), ids=REFUSALS)
def test_kubeadm_is_not_run_if_it_could_lose_data_or_split_the_cluster(plan, record, found, message):
    with pytest.raises(EngineError, match=message):
        next_action(plan, JoinSecrets.of_plan(plan), record, found)


def test_a_master_with_a_new_address_rejoins_after_its_etcd_data_is_removed():
    assert next_action(FURTHER, SECRETS, replace(AS_MASTER, address="10.1.0.9"), KUBECONFIG) is Action.JOIN


def test_unknown_keys_in_the_saved_membership_state_are_ignored():
    assert Membership.decode(AS_MASTER.encode().replace("{", '{"later": 1,')) == AS_MASTER
