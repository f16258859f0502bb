"""The usual ways to install k3s: Kairos starts the same k3s, or refuses and names the reason.

plugins/deploy/tests/test_adoption_plan.py has the systems that `kairos deploy` refuses.
"""

import json

import pytest
from kairos_engine_k3s.adoption.installation import find_running
from kairos_engine_k3s.adoption.translation import Addresses
from kairos_engine_k3s.adoption.unit import UNITS

from kairos_core import EngineError, Role

CONFIG = "/etc/rancher/k3s/config.yaml"
TO_JOIN = ("cluster-init", "server", "token", "token-file", "with-node-id")
TAILSCALE = "100.64.0.11"


def expected(owned, before, role, **changes):
    """Return the owner's flags, with those that Kairos passes in this role. They name what k3s had chosen itself."""
    flags = {name: value for name, value in before.flags.items() if name not in TO_JOIN}
    flags = {"node-name": "pi-1", "node-ip": [owned.ADDRESS], "flannel-iface": "eth0"} | flags
    flags |= {name.replace("_", "-"): value for name, value in changes.items()}
    if role is not Role.WORKER:
        flags["tls-san"] = sorted({*flags.get("tls-san", ()), flags["node-ip"][0].partition(",")[0]})
    if role is Role.CLUSTER_INIT:
        flags["cluster-init"] = "true"
    if role in (Role.WORKER, Role.HA):
        return flags | {"server": owned.MASTER, "token": owned.TOKEN}
    if "agent-token-file" not in flags:
        flags.setdefault("agent-token", owned.AGENT_PASSWORD)
    return flags | {"token": owned.PASSWORD}


def flags_of(start):
    """Return the flags without the longer leases that masters with etcd get."""
    flags = {name: sorted(set(value)) if name == "tls-san" else value for name, value in start.flags.items()}
    if own := [each for each in flags.pop("kube-controller-manager-arg", ()) if "leader-elect" not in each]:
        flags["kube-controller-manager-arg"] = own
    return flags


async def assert_adopted(owned, before, role, **changes):
    after = await owned.adopt(role)
    assert (after.command, after.variables) == (before.command, before.variables)
    assert flags_of(after) == expected(owned, before, role, **changes)
    assert owned.service == ("k3s-agent" if role is Role.WORKER else "k3s")


async def test_the_server_of_the_install_script_keeps_its_flags_and_its_generated_token(owned):
    command = "server --disable traefik --write-kubeconfig-mode 644 --kubelet-arg 'eviction-hard=memory.available<5%'"
    before = owned.install(command, variables="CONTAINERD_LOG_LEVEL='warn'\n")
    assert before.flags["kubelet-arg"] == ["eviction-hard=memory.available<5%"]
    await assert_adopted(owned, before, Role.MASTER)
    assert not owned.disk.path(f"{UNITS}/k3s.service.d/10-adopted.conf").exists()


async def test_the_agent_of_the_install_script_keeps_the_name_with_its_id(owned):
    owned.node["metadata"]["name"] = "pi-1-0a1b2c3d"
    before = owned.install("agent --with-node-id", variables=f"K3S_TOKEN='{owned.TOKEN}'\nK3S_URL='https://old:6443'\n")
    await assert_adopted(owned, before, Role.WORKER, node_name="pi-1-0a1b2c3d")


@pytest.mark.parametrize(
    ("start", "role"), [("", Role.MASTER), ("--cluster-init", Role.CLUSTER_INIT), ("--server https://a:6443", Role.HA)]
)
async def test_a_server_of_k3sup_keeps_the_names_in_its_certificate(owned, start, role):
    before = owned.install(f"server {start} --tls-san k3s.example", datastore="etcd/member/snap/db")
    await assert_adopted(owned, before, role)


@pytest.mark.parametrize(
    ("start", "role"), [("cluster-init: true", Role.CLUSTER_INIT), ("server: https://a:6443", Role.HA)]
)
async def test_the_keys_that_k3s_ansible_writes_no_longer_override_kairos(owned, start, role):
    config = f"{start}\ntls-san: k3s.example\ntoken: {owned.PASSWORD}\n"
    before = owned.install("server", config=config, datastore="etcd/member/snap/db")
    assert (await owned.survey()).summary["is_first"] == (role is Role.CLUSTER_INIT)
    await assert_adopted(owned, before, role)
    assert owned.PASSWORD not in owned.disk.read(CONFIG)
    assert owned.disk.read(f"{CONFIG}.before-kairos") == config


async def test_a_server_that_becomes_a_worker_keeps_its_own_keys_and_gets_none_of_a_server(owned):
    config = "disable: [traefik]\nnode-label: [a=1, b=2]\ndata-dir: /ssd\nwrite-kubeconfig-mode: '0644'\ntoken: own\n"
    owned.install("server --node-label c=3", config=config)
    flags = (await owned.adopt(Role.WORKER)).flags
    assert (flags["node-label"], flags["data-dir"]) == (["a=1", "b=2", "c=3"], "/ssd")
    assert not flags.keys() & {"disable", "write-kubeconfig-mode"}


async def test_a_worker_with_another_unit_a_short_token_and_a_proxy_in_a_drop_in_is_adopted(owned):
    drop_in = f"{UNITS}/k3s-node.service.d/http_proxy.conf"
    owned.write(drop_in, "[Service]\nEnvironment=HTTPS_PROXY=http://proxy:3128\nEnvironment=NO_PROXY=a.example\n")
    command = f"agent --server https://192.168.1.222:6443 --token 100%%short --flannel-iface=eth0 -i {owned.ADDRESS}"
    before = owned.install(command, name="k3s-node")
    assert before.flags["token"] == "100%short"
    after = await owned.adopt(Role.WORKER)
    assert flags_of(after) == expected(owned, before, Role.WORKER)
    assert after.variables["HTTPS_PROXY"] == "http://proxy:3128"
    assert after.variables["NO_PROXY"].startswith("a.example,")
    assert (owned.service, owned.disk.read(drop_in)) == ("k3s-agent", None)


async def test_a_server_behind_a_virtual_ip_is_adopted(owned):
    owned.addresses.interfaces["192.168.1.222"] = "eth0"
    command = f"server --flannel-iface=eth0 --node-ip={owned.ADDRESS} --tls-san 192.168.1.222 --disable servicelb"
    before = owned.install(command, datastore="etcd/member/snap/db")
    await assert_adopted(owned, before, Role.CLUSTER_INIT)


@pytest.mark.parametrize(("command", "role"), [("agent", Role.WORKER), ("server", Role.HA)])
async def test_the_role_follows_the_command_and_the_nodes_password_stays(owned, command, role):
    owned.write("/etc/rancher/node/password", owned.PASSWORD)
    of_servers = "flannel-backend: none\ndisable-kube-proxy: true\nsecrets-encryption: true\ndisable:\n- traefik\n"
    config = "server: https://vip:6443\ntoken-file: /etc/rancher/node/password\nsnapshotter: stargz\n"
    before = owned.install(command, name="k3s", config=config + (of_servers if role is Role.HA else ""))
    await assert_adopted(owned, before, role)
    assert owned.disk.read("/etc/rancher/node/password") == owned.PASSWORD


@pytest.mark.parametrize(("command", "role"), [("agent", Role.WORKER), ("server", Role.HA)])
async def test_the_further_lines_of_a_unit_move_to_a_drop_in(owned, command, role):
    owned.write("/etc/k3s.yaml", "---\n\nnode-name: pi-1\nnode-label:\n- disk=ssd\n")
    lines = 'Environment=GOGC="50"\nExecStartPre=/bin/mount /ssd\nMemoryMax=80%\n[Unit]\nRequires=ssd.mount\n'
    command = f"--debug=true {command} --server https://a:6443 --token-file /etc/token --config /etc/k3s.yaml"
    before = owned.install(command, name="k3s", lines=lines)
    await assert_adopted(owned, before, role)
    kept = [(line.section, line.key, line.value) for line in owned.unit().lines if "10-adopted" in line.file]
    assert kept == [
        ("[Service]", "ExecStartPre", "/bin/mount /ssd"),
        ("[Service]", "MemoryMax", "80%"),
        ("[Unit]", "Requires", "ssd.mount"),
    ]


@pytest.mark.parametrize("role", [Role.WORKER, Role.MASTER])
@pytest.mark.parametrize(
    ("config", "tunnel", "interface"),
    [("flannel-iface: tailscale0", TAILSCALE, "tailscale0"), (f"node-ip: {TAILSCALE}", "192.168.1.11", "eth0")],
)
async def test_a_node_keeps_its_address_from_tailscale_and_flannel_its_own(owned, role, config, tunnel, interface):
    command = "agent" if role is Role.WORKER else "server"
    owned.addresses.interfaces[TAILSCALE] = "tailscale0"
    owned.set_node_addresses(TAILSCALE)
    owned.node["metadata"]["annotations"]["flannel.alpha.coreos.com/public-ip"] = tunnel
    before = owned.install(command, config=config)
    await assert_adopted(owned, before, role, node_ip=[TAILSCALE], flannel_iface=interface)


@pytest.mark.parametrize(("command", "role"), [("agent", Role.WORKER), ("server", Role.MASTER)])
@pytest.mark.parametrize("place", ["flag", "variable", "file"])
async def test_the_data_directory_stays_wherever_it_is_set(owned, command, role, place):
    if place == "file":
        owned.write(f"{CONFIG}.d/ssd.yaml", "data-dir: /ssd/k3s\n")
    before = owned.install(
        f"{command} -d /ssd/k3s" if place == "flag" else command,
        variables="K3S_DATA_DIR=/ssd/k3s\n" if place == "variable" else "",
    )
    await assert_adopted(owned, before, role, data_dir="/ssd/k3s")
    assert owned.disk.state().data_directory == "/ssd/k3s"


async def test_the_upgrade_controller_is_reported_and_a_binary_that_it_has_replaced_is_refused(owned):
    owned.deployments.append("system-upgrade-controller")
    before = owned.install("server")
    assert (await owned.survey()).summary["has_upgrade_controller"]
    owned.node["status"]["nodeInfo"]["kubeletVersion"] = "v1.35.1+k3s1"
    with pytest.raises(EngineError, match=r"/usr/local/bin/k3s is v1\.36\.3\+k3s1, but the running k3s is v1\.35\.1"):
        await owned.survey()
    owned.node["status"]["nodeInfo"]["kubeletVersion"] = "v1.36.3+k3s1"
    await assert_adopted(owned, before, Role.MASTER)


@pytest.mark.parametrize(
    ("command", "variables", "named"),
    [
        ("server --disable-cloud-controller --kubelet-arg cloud-provider=external", "", "cloud-provider=external"),
        ("agent --kubelet-arg=--cloud-provider=external", "", "cloud-provider=external"),
        ("server --flannel-backend=wireguard-native --flannel-external-ip", "", "--flannel-external-ip"),
        ("agent --vpn-auth=name=tailscale,joinKey=hunter2", "", "--vpn-auth"),
        ("server", "K3S_VPN_AUTH_FILE=/etc/vpn", "--vpn-auth-file"),
        ("server --datastore-endpoint 'mysql://k3s:hunter2@tcp(db:3306)/k3s'", "", "--datastore-endpoint"),
        ("server", "K3S_DATASTORE_ENDPOINT='postgres://k3s:hunter2@db/k3s'", "--datastore-endpoint"),
        ("server --kube-apiserver-arg etcd-servers=https://db:2379", "", "etcd-servers"),
        ("server --disable-etcd", "", "--disable-etcd"),
        ("server --rootless", "", "--rootless"),
    ],
    ids=lambda value: value[:30],
)
async def test_a_cloud_a_vpn_or_a_database_is_refused_by_its_flag(owned, command, variables, named):
    owned.install(command, variables=variables)
    with pytest.raises(EngineError, match=named) as caught:
        await owned.survey()
    assert "hunter2" not in str(caught.value)


async def test_a_machine_of_rancher_is_refused_by_its_file(owned):
    owned.write(f"{CONFIG}.d/50-rancher.yaml", json.dumps({"token": "hunter2", "node-label": ["a=b"]}, indent=2))
    owned.install("server")
    with pytest.raises(EngineError, match=r"Rancher .*config\.yaml\.d/50-rancher\.yaml"):
        await owned.survey()


async def test_a_node_of_upstream_kairos_is_refused_by_its_interface(owned):
    override = "[Service]\nExecStart=\nExecStart=/usr/local/bin/k3s agent --with-node-id --flannel-iface=edgevpn0\n"
    owned.write(f"{UNITS}/k3s-agent.service.d/override.conf", override)
    owned.install("agent")
    with pytest.raises(EngineError, match=r"EdgeVPN.*--flannel-iface"):
        await owned.survey()


async def test_a_machine_with_openrc_is_refused(owned):
    owned.write("/etc/init.d/k3s", "#!/sbin/openrc-run\n")
    with pytest.raises(EngineError, match=r"does not run systemd.*/etc/init\.d"):
        await find_running(owned.disk)


async def test_a_server_that_becomes_a_worker_keeps_only_the_flags_of_a_node(owned):
    of_node = "--node-label disk=ssd -d /ssd -v 2 --bind-address 10.0.0.5 --enable-pprof"
    owned.install(f"server --disable traefik {of_node} --tls-san a", variables="GOGC=50")
    await owned.adopt(Role.MASTER)
    after = await owned.apply(Role.WORKER)
    own = {name: after.flags[name] for name in after.flags.keys() - {*TO_JOIN, "node-ip", "node-name", "flannel-iface"}}
    assert own == {
        "node-label": ["disk=ssd"],
        "data-dir": "/ssd",
        "v": "2",
        "bind-address": "10.0.0.5",
        "enable-pprof": "true",
    }
    assert after.variables == {"GOGC": "50"}


async def test_a_worker_that_becomes_a_server_keeps_its_flags_and_the_lines_of_its_unit(owned):
    owned.install("agent --node-label disk=ssd --disable-apiserver-lb", lines="Nice=-5\n")
    await owned.adopt(Role.WORKER)
    after = await owned.apply(Role.HA)
    assert (after.flags["node-label"], owned.unit().value("Nice")) == (["disk=ssd"], "-5")
    assert "disable-apiserver-lb" not in after.flags


@pytest.mark.parametrize("given", ["--agent-token workers", "--agent-token-file /etc/workers"])
async def test_the_owners_token_for_workers_stays(owned, given):
    await assert_adopted(owned, owned.install(f"server {given}"), Role.MASTER)


async def test_a_machine_with_one_address_still_follows_dhcp(owned):
    owned.install("server")
    assert (await owned.survey()).settings["k3s"]["args"] == []


async def test_a_second_network_does_not_move_the_node(owned):
    owned.addresses = Addresses({owned.ADDRESS: "eth0", "10.0.0.5": "eth1"}, [owned.ADDRESS, "10.0.0.5"], "eth0")
    await assert_adopted(owned, owned.install("server"), Role.MASTER)


async def test_flannel_stays_on_the_default_route_if_its_annotation_names_no_interface(owned):
    owned.addresses.interfaces["10.0.0.5"] = "eth1"
    owned.set_node_addresses("10.0.0.5")
    owned.node["metadata"]["annotations"]["flannel.alpha.coreos.com/public-ip"] = "203.0.113.7"
    await assert_adopted(owned, owned.install("agent --node-ip 10.0.0.5"), Role.WORKER, flannel_iface="eth0")


async def test_an_ipv6_address_that_no_pod_uses_is_not_written_down_and_may_have_expired(owned):
    owned.set_node_addresses(owned.ADDRESS, "2001:db8::11")
    await assert_adopted(owned, owned.install("server"), Role.MASTER)


async def test_a_worker_with_dual_stack_keeps_both_addresses(owned):
    owned.addresses.interfaces["2001:db8::11"] = "eth0"
    owned.set_node_addresses(owned.ADDRESS, "2001:db8::11")
    owned.node["spec"]["podCIDRs"].append("fd42::/64")
    await assert_adopted(owned, owned.install("agent"), Role.WORKER, node_ip=[f"{owned.ADDRESS},2001:db8::11"])


async def test_the_owners_order_of_addresses_stays_because_etcd_uses_the_first(owned):
    owned.addresses.interfaces["2001:db8::11"] = "eth0"
    owned.set_node_addresses(owned.ADDRESS, "2001:db8::11")
    before = owned.install("server", config=f"node-ip: ['2001:db8::11', {owned.ADDRESS}]")
    await assert_adopted(owned, before, Role.MASTER, node_ip=[f"2001:db8::11,{owned.ADDRESS}"])


async def test_the_api_stays_at_the_first_external_address(owned):
    before = owned.install("server", config="node-external-ip: [203.0.113.7, '2001:db8::7']")
    await assert_adopted(owned, before, Role.MASTER, advertise_address="203.0.113.7")


async def test_a_variable_that_k3s_ignores_changes_no_flag(owned):
    before = owned.install("server", variables="K3S_NODE_EXTERNAL_IP=203.0.113.7\nK3S_NODE_IP=1.2.3.4\nK3S_ROOTLESS=1")
    await assert_adopted(owned, before, Role.MASTER)


@pytest.mark.parametrize("value", ["007", "1e3", "0o17", "yes", "null", "1_0", "a: b #c", '$x `y` \\ "z"', "a\nb"])
async def test_a_variable_keeps_its_spelling(owned, value):
    before = owned.install("server", variables=f"VALUE='{value}'")
    assert before.variables == {"VALUE": value}
    await assert_adopted(owned, before, Role.MASTER)


async def test_a_linked_configuration_is_replaced_and_its_target_stays(owned):
    text = f"\ufefftoken: {owned.PASSWORD}\r\ndisable:\r\n  - traefik\r\n"
    owned.write("/home/pi/k3s.yaml", text)
    owned.disk.path(CONFIG).parent.mkdir(parents=True)
    owned.disk.path(CONFIG).symlink_to(owned.disk.path("/home/pi/k3s.yaml"))
    await assert_adopted(owned, owned.install("server"), Role.MASTER)
    assert owned.disk.path("/home/pi/k3s.yaml").read_bytes() == text.encode()


@pytest.mark.parametrize(
    ("lines", "drop_in", "kept"),
    [
        ("Restart=on-failure\n", "Restart=always\n", []),
        ("", "Restart=on-failure\n", ["Restart=on-failure"]),
        ("ExecStartPre=/bin/old\n", "ExecStartPre=\nExecStartPre=/bin/new\n", ["ExecStartPre=/bin/new"]),
    ],
)
async def test_only_the_lines_that_are_in_force_move_to_the_drop_in(owned, lines, drop_in, kept):
    owned.write(f"{UNITS}/k3s.service.d/override.conf", f"[Service]\n{drop_in}")
    await assert_adopted(owned, owned.install("server", lines=lines), Role.MASTER)
    assert [f"{line.key}={line.value}" for line in owned.unit().lines if "10-adopted" in line.file] == kept
