"""Each engine refuses a restore in advance if its data directory is too full, or if its database is external."""

from dataclasses import replace

import pytest
from kairos_engine_k0s import K0sEngine
from kairos_engine_k3s import K3sEngine
from kairos_engine_kubeadm.engine import KubeadmEngine

from kairos_core import EngineError, ExternalDatastoreError, Role, SecretStr, Snapshot
from kairos_testing.plans import NETWORKS, plan_of

ENGINES = {"k3s": K3sEngine, "k0s": K0sEngine, "kubeadm": KubeadmEngine}
VERSIONS = {"k3s": "k3s version v1.34.3+k3s1", "k0s": "v1.34.3+k0s.0"}


@pytest.mark.parametrize("name", ENGINES)
async def test_the_check_before_a_restore_refuses_a_full_disk_and_an_external_database(tmp_path, name):
    program = tmp_path / "usr/local/bin" / name
    program.parent.mkdir(parents=True)
    program.write_text(f"#!/bin/sh\necho {VERSIONS.get(name)}\n")
    program.chmod(0o755)
    datastore, plan = ENGINES[name](root=tmp_path).datastore(), plan_of(Role.MASTER, NETWORKS["vpn"])
    snapshot = Snapshot(engine=name, version="v1.34.3", kind="etcd", cluster_uid="uid", node_name="edge-1")
    with pytest.raises(EngineError, match=f"MiB in {tmp_path}.* are free"):
        await datastore.check(snapshot, plan, size=1 << 60)
    with pytest.raises(ExternalDatastoreError):
        await datastore.check(snapshot, replace(plan, datastore=SecretStr("mysql://db")))
    assert [path.name for path in tmp_path.iterdir()] == ["usr"]
