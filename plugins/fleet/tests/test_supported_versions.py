"""An upgrade of Kairos stops if a member has a Kubernetes that the new version does not support."""

import os
from types import SimpleNamespace

import pytest
from kairos_fleet.client.supported_versions import refuse_old_members
from kairos_fleet.rollout.planning import Machine

from kairos_core import Identity
from kairos_sdk.errors import OperationError


def cluster_of(engine, master, offline):
    def machine(name, **more):
        return Machine(peer=Identity(os.urandom(32)).peer_id, name=name, engine=engine, **more)

    machines = [machine("one", kubernetes=master, is_master=True), machine("two", kubernetes=offline, is_alive=False)]
    return SimpleNamespace(machines=lambda: machines)


def test_an_offline_worker_with_a_k3s_before_1_31_stops_the_upgrade_until_it_has_followed():
    with pytest.raises(OperationError, match=r"nothing was changed.*two: Kairos supports k3s from 1\.31.*node remove"):
        refuse_old_members(cluster_of("k3s", "v1.31.0+k3s1", "v1.30.14+k3s2"))
    refuse_old_members(cluster_of("k3s", "v1.31.0+k3s1", "v1.31.0+k3s1"))


@pytest.mark.parametrize(("engine", "version"), [("k0s", "v1.30.4+k0s.0"), ("kubeadm", "v1.30.4"), ("own", "v1.2.3")])
def test_other_engines_do_not_have_the_limit_of_k3s(engine, version):
    assert refuse_old_members(cluster_of(engine, version, "")) is None
