"""The plain files of a hand-back start k3s as Kairos has started it."""

import json

import pytest
from kairos_engine_k3s.adoption.plain_files import write_plain_files
from kairos_engine_k3s.adoption.unit import UNITS
from kairos_engine_k3s.launch import HOME

from kairos_core import EngineError, Role
from kairos_sdk.host.proxy import PROXY_CA
from kairos_sdk.service.installed_files import Disk
from kairos_testing.private_ca import PrivateCa

SETTINGS = "/etc/rancher/k3s/config.yaml.d/zz-from-kairos.yaml"
FLAGS = "--node-label a=b --node-external-ip 2001:db8::7 --kubelet-arg 'eviction-hard=memory.available<5%' -v 2"
CONFIG = "node-label: [c=d]\nnode-external-ip: 203.0.113.7\n"
VARIABLES = "K3S_DATA_DIR=/ssd\nGOGC=''\nAWS_ACCESS_KEY_ID=007\nTEXT='a \"$b\" \\\nc'\n"


@pytest.mark.parametrize("role", [Role.MASTER, Role.CLUSTER_INIT, Role.HA, Role.WORKER])
async def test_k3s_gets_the_same_flags_and_variables_and_no_secret_is_readable(owned, role):
    owned.install(f"{'agent' if role is Role.WORKER else 'server'} {FLAGS}", config=CONFIG, variables=VARIABLES)
    with_kairos = await owned.adopt(role)
    assert owned.hand_back_plainly(write_plain_files) == with_kairos
    assert owned.disk.path(SETTINGS).stat().st_mode & 0o777 == 0o600
    unit = owned.unit()
    assert (unit.command[2:], unit.files) == ((), (f"{UNITS}/{owned.service}.service",))


async def test_the_flags_survive_the_installer_which_replaces_the_unit_and_its_variables(owned):
    owned.install(f"server {FLAGS}", variables="K3S_DATA_DIR=/ssd\nK3S_KUBECONFIG_MODE=644\n")
    with_kairos = await owned.adopt(Role.MASTER)
    owned.hand_back_plainly(write_plain_files)
    assert owned.install("server") == with_kairos


async def test_another_configuration_file_stays_in_the_command(owned):
    owned.write("/etc/my k3s.yaml", "disable: traefik\n")
    owned.install("server -c '/etc/my k3s.yaml'")
    with_kairos = await owned.adopt(Role.MASTER)
    assert owned.hand_back_plainly(write_plain_files) == with_kairos
    assert owned.disk.read("/etc/my k3s.yaml.d/zz-from-kairos.yaml")


async def test_registries_and_the_ca_of_a_proxy_leave_the_state_directory(owned):
    pem = PrivateCa.create("Company").pem
    owned.units.inherited = {"HTTPS_PROXY": "http://proxy:3128", PROXY_CA: pem}
    owned.units.proxy_ca_file = f"{HOME.state}/proxy-ca.pem"
    owned.install("agent")
    registries = {"configs": {"mirror:5000": {"tls": {"ca": pem}}}}
    with_kairos = await owned.adopt(Role.WORKER, json.dumps({"k3s": {"registries": registries}}))
    plain = owned.hand_back_plainly(write_plain_files)
    assert HOME.state not in repr(plain)
    assert owned.disk.read(plain.variables["SSL_CERT_FILE"]) == pem
    assert plain.variables["NO_PROXY"] == with_kairos.variables["NO_PROXY"]
    [ca_file] = [word for word in owned.disk.read(plain.flags["private-registry"]).split() if word.endswith(".pem")]
    assert owned.disk.read(ca_file) == pem


async def test_a_server_keeps_its_agent_token_and_the_rule_for_its_passwords(owned):
    owned.install("server --agent-token 007")
    with_kairos = await owned.adopt(Role.MASTER)
    assert owned.hand_back_plainly(write_plain_files) == with_kairos
    assert owned.unit().value("ExecStartPre").endswith('/server/cred/passwd"')


async def test_a_worker_gets_no_key_that_only_a_server_knows(owned):
    owned.install("agent", variables="K3S_AGENT_TOKEN=a\nK3S_KUBECONFIG_MODE=644\nAWS_SECRET_ACCESS_KEY=b\n")
    await owned.adopt(Role.WORKER)
    owned.hand_back_plainly(write_plain_files)
    keys = {line.partition(":")[0] for line in owned.disk.read(SETTINGS).splitlines()[1:]}
    assert keys == {"server", "token", "node-name", "node-ip+", "flannel-iface"}


async def test_the_keys_for_snapshots_in_s3_survive_the_installer(owned):
    owned.install("server --etcd-s3 --etcd-s3-secret-key hunter2")
    await owned.adopt(Role.MASTER)
    owned.hand_back_plainly(write_plain_files)
    assert owned.install("server").flags["etcd-s3-secret-key"] == "hunter2"


@pytest.mark.parametrize("changes", range(7))
async def test_a_call_that_was_interrupted_is_finished_by_the_next(owned, monkeypatch, changes):
    owned.install(f"server {FLAGS} --agent-token workers", config=CONFIG, variables=VARIABLES)
    with_kairos = await owned.adopt(Role.MASTER)
    left = iter(range(changes))

    def until_the_power_fails(method):
        def change(disk, what):
            if next(left, None) is None:
                raise EngineError("the power has failed")
            method(disk, what)

        return change

    with monkeypatch.context() as patch:
        patch.setattr(Disk, "write", until_the_power_fails(Disk.write))
        patch.setattr(Disk, "remove", until_the_power_fails(Disk.remove))
        if changes < 6:
            with pytest.raises(EngineError, match="the power has failed"):
                write_plain_files("k3s", owned.disk)
        else:
            write_plain_files("k3s", owned.disk)
    assert owned.hand_back_plainly(write_plain_files) == with_kairos


async def test_a_second_adoption_and_hand_back_lose_no_flag(owned):
    owned.install(f"server {FLAGS}", variables="K3S_DATA_DIR=/ssd\n")
    await owned.adopt(Role.MASTER)
    first = owned.hand_back_plainly(write_plain_files)
    await owned.adopt(Role.MASTER)
    assert owned.hand_back_plainly(write_plain_files) == first
