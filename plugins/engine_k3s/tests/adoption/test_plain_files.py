"""After a hand-back, k3s has the settings that it had under Kairos, and the installer's next run keeps them."""

import json
import socket
import ssl
import threading
from contextlib import suppress

import pytest
import yaml
from kairos_engine_k3s.adoption import computed_flags
from kairos_engine_k3s.adoption.translation import Addresses
from kairos_engine_k3s.adoption.unit import UNITS
from kairos_engine_k3s.launch import HOME, USERS_FLAGS

from kairos_core import EngineError, Role
from kairos_sdk.host.proxy import PROXY_CA
from kairos_sdk.service.installed_files import Disk
from kairos_testing.ports import free_port
from kairos_testing.private_ca import PrivateCa

CONFIG_FILE = "/etc/rancher/k3s/config.yaml"
SETTINGS = f"{CONFIG_FILE}.d/zz-from-kairos.yaml"
FLAGS = "--node-label a=b --node-external-ip 2001:db8::7 --kubelet-arg 'eviction-hard=memory.available<5%' -v 2"
CONFIG = "node-label: [c=d]\nnode-external-ip: 203.0.113.7\n"
VARIABLES = "K3S_DATA_DIR=/ssd\nAWS_ACCESS_KEY_ID=007\nTEXT='a \"$b\" \\\nc'\n"
PASSWORD = "the-owners-password"
VIP = "https://192.168.1.222:6443"
JOIN = f"K3S_URL={VIP}\nK3S_TOKEN={PASSWORD}\n"
ETCD = "etcd/member/snap/db"
MAX_PODS = "--kubelet-arg=max-pods=200"
FIRST_COMMAND = "To upgrade, repeat your first installer command"


def applied(*flags, **variables):
    return json.dumps({section: {"args": flags, "env": variables} for section in ("k3s", "k3s-agent")})


async def adopt_and_apply(owned, role, more=""):
    await owned.adopt(role)
    owned.confirm()
    return await owned.apply(role, more or applied(MAX_PODS))


def edit_settings(owned, old, new):
    """Edit kairos_adopted.yaml, which has the flags and variables of the first command."""
    assert old in owned.settings
    owned.settings = owned.settings.replace(old, new)


def settings_of(start):
    """Return what a start means. The longer leases of masters with etcd are left out."""
    flags = {name: sorted(value) if isinstance(value, list) else value for name, value in start.flags.items()}
    flags.pop("kube-controller-manager-arg", None)
    return start.command, flags, start.variables


def with_max_pods(start):
    command, flags, variables = settings_of(start)
    return command, flags | {"kubelet-arg": sorted([*flags.get("kubelet-arg", ()), "max-pods=200"])}, variables


def keys_of(owned):
    return yaml.safe_load(owned.disk.read(SETTINGS)) or {}


@pytest.fixture
def servers(monkeypatch, owned):
    """The URLs at which the cluster answers."""
    urls = {VIP, owned.MASTER}
    monkeypatch.setattr(computed_flags, "is_server_of", lambda _authority, url: url in urls)
    return urls


SETUPS = {
    "script": (Role.MASTER, f"server {FLAGS}", {"config": CONFIG, "variables": VARIABLES}),
    "networks": (Role.MASTER, "server --cluster-cidr 10.244.0.0/16 --node-ip 192.168.1.11 --disable a,b", {}),
    "secrets": (Role.MASTER, f"server --token {PASSWORD} --agent-token 007 --etcd-s3 --etcd-s3-secret-key hunter2", {}),
    "quotes": (Role.MASTER, """server --kube-apiserver-arg 'oidc-required-claim=a="b c" \\\\ $$d 5%%'""", {}),
    "k3sup": (Role.CLUSTER_INIT, "server --cluster-init --tls-san 192.168.1.11", {"datastore": ETCD}),
    "former first server": (Role.HA, "server --cluster-init", {"datastore": ETCD}),
    "new first server": (Role.CLUSTER_INIT, "server", {"variables": JOIN, "datastore": ETCD}),
    "second server": (Role.HA, f"server --server {VIP}", {"variables": f"K3S_TOKEN={PASSWORD}", "datastore": ETCD}),
    "ansible server": (Role.HA, "server", {"config": f"server: {VIP}\ntoken: {PASSWORD}\n", "datastore": ETCD}),
    "ansible address": (Role.MASTER, "server", {"config": "node-ip: 192.168.1.11\nnode-name: pi-1\n"}),
    "agent": (Role.WORKER, f"agent {FLAGS}", {"config": CONFIG, "variables": JOIN + "K3S_NODE_NAME=pi-1"}),
    "own unit name": (Role.WORKER, f"agent -s {VIP} -t {PASSWORD}", {"name": "k3s-node", "lines": "Nice=-5\n"}),
    "agent as k3s": (Role.WORKER, f"agent --server {VIP} --token-file /etc/token", {"name": "k3s"}),
    "own file": (Role.MASTER, "server -c '/etc/my k3s.yaml'", {}),
}


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize("is_from_0_7_0", [False, True])
@pytest.mark.parametrize("setup", SETUPS)
async def test_an_applied_flag_is_the_only_change_before_and_after_the_first_command(owned, setup, is_from_0_7_0):
    role, command, options = SETUPS[setup]
    owned.write("/etc/token", f"{PASSWORD}\n")
    owned.write("/etc/my k3s.yaml", "disable: traefik\n")
    before = owned.install(command, **options)
    service = owned.service
    await adopt_and_apply(owned, role)
    if is_from_0_7_0:
        owned.disk.remove(USERS_FLAGS)

    after = await owned.hand_back()

    assert settings_of(after) == with_max_pods(before)
    assert "It keeps" not in owned.result
    assert owned.result.endswith(FIRST_COMMAND)
    assert (owned.service, owned.unit().value("Nice")) == (service, "-5" if "lines" in options else "")
    assert [each.name for each in owned.disk.path(UNITS).glob("*.service")] == [f"{service}.service"]
    assert settings_of(owned.repeat_first_command()) == with_max_pods(before)


async def test_no_secret_is_readable_or_printed(owned):
    owned.install(f"server --token {PASSWORD} --agent-token hunter2 --disable traefik -v 2")
    await adopt_and_apply(owned, Role.MASTER, applied("-v=3", HTTPS_PROXY="http://me:hunter2@proxy"))
    await owned.hand_back()
    files = [each for each in owned.disk.path("/etc").rglob("*") if each.is_file() and ".before-" not in each.name]
    readable = [each.read_text() for each in files if each.stat().st_mode & 0o077]
    assert "--disable=traefik" in "".join(readable)
    assert not [text for text in (*readable, owned.result) if "hunter2" in text or PASSWORD in text]


async def test_a_name_with_an_id_does_not_get_a_second_id(owned, servers):
    owned.node["metadata"]["name"] = "pi-1-0a1b2c3d"
    before = owned.install("agent --with-node-id", variables=JOIN)
    await adopt_and_apply(owned, Role.WORKER)
    assert settings_of(await owned.hand_back()) == with_max_pods(before)


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize("place", ["flag", "file"])
async def test_a_node_keeps_its_name_after_the_host_has_got_another(owned, place):
    owned.node["metadata"]["name"] = "old-0a1b2c3d"
    options = {"config": "with-node-id: true\n"} if place == "file" else {}
    owned.install("agent" if options else "agent --with-node-id", variables=JOIN, **options)
    await adopt_and_apply(owned, Role.WORKER)
    after = await owned.hand_back()
    assert (after.flags["node-name"], after.flags.get("with-node-id")) == ("old-0a1b2c3d", None)
    assert (owned.repeat_first_command() if options else owned.run_advised_command()) == after


@pytest.mark.parametrize(
    ("first", "change", "named", "value"),
    [
        ("--snapshotter native", "--snapshotter=stargz", "--snapshotter", "stargz"),
        ("--kubelet-arg max-pods=50", MAX_PODS, "--kubelet-arg=max-pods", ["max-pods=50", "max-pods=200"]),
        ("--helm-controller-arg v=1", "--helm-controller-arg=v=2", "--helm-controller-arg=v", ["v=1", "v=2"]),
        ("--node-external-ip 203.0.113.7", None, "--node-external-ip", None),
        ("--disable traefik", None, "--disable=traefik", None),
    ],
)
async def test_the_result_has_the_command_without_a_changed_or_removed_flag(owned, first, change, named, value):
    flag = first.split()[0].removeprefix("--")
    owned.install(f"server --cluster-cidr 10.244.0.0/16 {first} -t {PASSWORD}", variables="K3S_KUBECONFIG_MODE=644")
    if change:
        await adopt_and_apply(owned, Role.MASTER, applied(change))
    else:
        await adopt_and_apply(owned, Role.MASTER)
        edit_settings(owned, f"- {first.replace(' ', '=')}\n", "- --debug\n")
        await owned.apply(Role.MASTER)

    after = await owned.hand_back()

    assert (after.flags.get(flag), after.flags["cluster-cidr"]) == (value, ["10.244.0.0/16"])
    assert (after.flags["token"], after.flags["write-kubeconfig-mode"]) == (PASSWORD, "644")
    command = "curl -sfL https://get.k3s.io | sh -s - server --cluster-cidr=10.244.0.0/16"
    assert owned.result.endswith(f"Leave {named} out of your first installer command. To upgrade, run: {command}")
    assert f"# To upgrade: {command}\n" in owned.disk.read(SETTINGS)
    assert owned.run_advised_command() == after


async def test_a_command_that_is_too_long_for_a_line_is_only_in_the_file(owned):
    names = " ".join(f"--tls-san=name-{number}.example" for number in range(30))
    owned.install(f"server {names} -v 2")
    await adopt_and_apply(owned, Role.MASTER, applied("-v=3"))
    await owned.hand_back()
    assert owned.result.endswith("To upgrade, run the command at the top of zz-from-kairos.yaml")
    assert f"sh -s - server {names}\n" in owned.disk.read(SETTINGS)


async def test_changed_and_added_variables_outlast_the_first_command(owned):
    owned.install("server", variables="K3S_KUBECONFIG_MODE=644\nCONTAINERD_LOG_LEVEL=warn\n")
    changes = {"K3S_KUBECONFIG_MODE": "600", "CONTAINERD_LOG_LEVEL": "debug", "GOGC": "50"}
    await adopt_and_apply(owned, Role.MASTER, applied(**changes))
    after = await owned.hand_back()
    assert after.flags == {"write-kubeconfig-mode": "600"}
    assert after.variables == {"CONTAINERD_LOG_LEVEL": "debug", "GOGC": "50"}
    assert owned.result.endswith(f"k3s.service.d/from-kairos.env. {FIRST_COMMAND}")
    assert owned.repeat_first_command() == after


@pytest.mark.usefixtures("servers")
async def test_the_result_has_the_command_without_a_removed_variable(owned):
    owned.install("agent", name="k3s-node", variables=f"{JOIN}CONTAINERD_LOG_LEVEL=warn\n")
    await adopt_and_apply(owned, Role.WORKER)
    edit_settings(owned, "CONTAINERD_LOG_LEVEL", "GOGC")
    await owned.apply(Role.WORKER)
    after = await owned.hand_back()
    assert "Leave CONTAINERD_LOG_LEVEL out" in owned.result
    assert owned.result.endswith(f"| K3S_URL={VIP} INSTALL_K3S_NAME=node sh -s - agent")
    assert (owned.run_advised_command(), owned.service) == (after, "k3s-node")


async def test_the_flags_and_variables_of_a_drop_in_outlast_the_first_command(owned):
    override = (
        "[Service]\nEnvironment=GOGC=50\nExecStart=\nExecStart=/usr/local/bin/k3s server --disable a --disable b\n"
    )
    owned.write(f"{UNITS}/k3s.service.d/override.conf", override)
    before = owned.install("server --disable a")
    await adopt_and_apply(owned, Role.MASTER)
    await owned.hand_back()
    assert settings_of(owned.repeat_first_command()) == with_max_pods(before)


async def test_an_edit_of_the_configuration_stays_and_so_do_the_keys_that_the_adoption_has_removed(owned):
    owned.install("server", config=f"token: {PASSWORD}\nnode-ip: {owned.ADDRESS}\n")
    await owned.adopt(Role.MASTER)
    owned.confirm()
    owned.write(CONFIG_FILE, owned.disk.read(CONFIG_FILE) + "disable: [traefik]\n")
    after = await owned.hand_back()
    assert after.flags == {"token": PASSWORD, "node-ip": [owned.ADDRESS], "disable": ["traefik"]}
    assert owned.repeat_first_command().flags == {"token": PASSWORD, "node-ip": [owned.ADDRESS]}


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize(
    ("command", "options", "outdated"),
    [
        ("agent", {"variables": f"K3S_URL={VIP}\nK3S_TOKEN=old"}, ""),
        ("agent", {"config": f"server: {VIP}\ntoken: old\n"}, ""),
        ("agent", {"config": f"server: {VIP}\ntoken-file: /etc/token\n"}, ""),
        (f"agent --server {VIP} --token old", {}, "--token"),
        (f"agent --server {VIP} --token-file /etc/token", {}, "--token-file"),
    ],
)
async def test_the_token_from_before_a_rotation_does_not_return(owned, command, options, outdated):
    owned.write("/etc/token", "old\n")
    owned.install(command, **options)
    await adopt_and_apply(owned, Role.WORKER)
    after = await owned.hand_back()
    assert after.flags == {"server": VIP, "token": owned.TOKEN, "kubelet-arg": ["max-pods=200"]}
    assert (f"Leave {outdated} out" if outdated else FIRST_COMMAND) in owned.result
    assert (owned.run_advised_command() if outdated else owned.repeat_first_command()) == after


async def test_a_worker_whose_first_server_is_gone_joins_another_even_if_nothing_else_has_changed(owned, servers):
    owned.install("agent", variables=JOIN)
    await owned.adopt(Role.WORKER)
    owned.confirm()
    servers.remove(VIP)
    after = await owned.hand_back()
    assert after.flags == {"server": owned.MASTER, "token": PASSWORD}
    assert f"It keeps --server={owned.MASTER}, even if" in owned.result
    assert owned.repeat_first_command() == after


async def test_a_worker_keeps_its_first_server_while_the_whole_cluster_is_down(owned, servers):
    before = owned.install("agent", variables=JOIN)
    await owned.adopt(Role.WORKER)
    owned.confirm()
    servers.clear()
    assert await owned.hand_back() == before
    assert owned.result == f"k3s has its own files again, and runs as k3s-agent.service. {FIRST_COMMAND}"


def test_a_url_leads_to_the_cluster_only_if_it_answers_with_a_certificate_of_its_authority(tmp_path):
    ours = PrivateCa.create("ours")
    (tmp_path / "server.pem").write_text(ours.issue("k3s"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")

    def answer_twice(listener):
        for _ in range(2):
            with listener.accept()[0] as connection, suppress(OSError):
                context.wrap_socket(connection, server_side=True).close()

    with socket.create_server(("127.0.0.1", free_port())) as listener:
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        thread = threading.Thread(target=answer_twice, args=(listener,), daemon=True)
        thread.start()
        assert computed_flags.is_server_of(ours.pem, url)
        assert not computed_flags.is_server_of(PrivateCa.create("another").pem, url)
        thread.join()
    assert not computed_flags.is_server_of(ours.pem, url)
    assert not computed_flags.is_server_of("", url)


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize(("command", "role"), [("server --disable a", Role.WORKER), ("agent", Role.HA)])
async def test_a_machine_with_another_role_gets_a_command_for_that_role(owned, command, role):
    config = "cluster-domain: home\n" if role is Role.WORKER else ""
    owned.install(f"{command} --node-label a=b", config=f"{config}node-label: [c=d]\n")
    await owned.adopt(Role.MASTER if role is Role.WORKER else Role.WORKER)
    owned.confirm()
    await owned.apply(role)
    after = await owned.hand_back()
    flags = {"node-label": ["a=b", "c=d"], "server": owned.MASTER, "token": owned.TOKEN}
    assert settings_of(after)[:2] == ("agent" if role is Role.WORKER else "server", flags)
    assert "so do not repeat your first installer command" in owned.result
    assert owned.run_advised_command() == after


@pytest.mark.parametrize("role", [Role.WORKER, Role.HA])
async def test_a_machine_that_kairos_has_added_gets_a_command_and_no_computed_flag(owned, role):
    owned.write("/proc/meminfo", "MemTotal: 4000000 kB\n")
    owned.settings = "hostname: pi-1"
    with_kairos = await owned.apply(role, applied(MAX_PODS))
    assert len(with_kairos.flags["kubelet-arg"]) == 2  # with the memory reserve
    after = await owned.hand_back()
    assert settings_of(after)[1] == {"kubelet-arg": ["max-pods=200"], "server": owned.MASTER, "token": owned.TOKEN}
    assert owned.result.endswith(f"https://get.k3s.io | sh -s - {after.command}")
    assert owned.run_advised_command() == after


@pytest.mark.parametrize(
    ("interfaces", "default", "kept"),
    [
        ({"192.168.1.11": "eth0"}, "eth0", {}),
        ({"192.168.1.11": "eth0", "10.0.2.15": "nat"}, "nat", {"flannel-iface": "eth0"}),
        ({"192.168.1.11": "eth0", "192.168.1.222": "eth0"}, "eth0", {"node-ip": "192.168.1.11"}),
    ],
)
async def test_an_address_is_fixed_only_if_k3s_could_choose_another(owned, interfaces, default, kept):
    owned.addresses = Addresses(interfaces, [owned.ADDRESS], default)
    owned.settings = "hostname: pi-1"
    await owned.apply(Role.WORKER)
    await owned.hand_back()
    assert {key: value for key, value in keys_of(owned).items() if key not in ("server", "token")} == kept
    assert ("--node-ip=192.168.1.11" in owned.result) == ("node-ip" in kept)


@pytest.mark.parametrize("reason", ["second network", "dual stack"])
async def test_an_address_that_only_the_adoption_has_fixed_is_open_again(owned, reason):
    if reason == "dual stack":
        owned.addresses.interfaces["2001:db8::11"] = "eth0"
        owned.set_node_addresses(owned.ADDRESS, "2001:db8::11")
        owned.node["spec"]["podCIDRs"].append("fd42::/64")
    else:
        owned.addresses = Addresses({owned.ADDRESS: "eth0", "10.0.0.5": "eth1"}, [owned.ADDRESS, "10.0.0.5"], "eth0")
    before = owned.install("server")
    await adopt_and_apply(owned, Role.MASTER)
    assert "--node-ip" in owned.settings
    assert settings_of(await owned.hand_back()) == with_max_pods(before)


@pytest.mark.usefixtures("servers")
async def test_an_applied_value_stays_even_if_kairos_would_have_computed_the_same(owned):
    owned.install("agent", variables=JOIN)
    flags = (f"--node-ip={owned.ADDRESS}", "--flannel-iface=eth0", "--kubelet-arg=system-reserved=memory=512Mi")
    await adopt_and_apply(owned, Role.WORKER, applied(*flags, K3S_URL="https://balancer:6443"))
    await owned.hand_back()
    assert keys_of(owned) == {
        "node-ip": owned.ADDRESS,
        "flannel-iface": "eth0",
        "kubelet-arg+": ["system-reserved=memory=512Mi"],
        "server": "https://balancer:6443",
    }


async def test_registries_and_the_ca_of_a_proxy_leave_the_state_directory(owned):
    pem = PrivateCa.create("Company").pem
    owned.units.inherited = {"HTTPS_PROXY": "http://proxy:3128", PROXY_CA: pem}
    owned.units.proxy_ca_file = f"{HOME.state}/proxy-ca.pem"
    owned.install("agent")
    registries = {"configs": {"mirror:5000": {"tls": {"ca": pem}}}}
    with_kairos = await adopt_and_apply(owned, Role.WORKER, json.dumps({"k3s": {"registries": registries}}))
    await owned.hand_back()
    plain = owned.repeat_first_command()
    assert HOME.state not in repr(plain)
    assert owned.disk.read(plain.variables["SSL_CERT_FILE"]) == pem
    assert plain.variables["NO_PROXY"] == with_kairos.variables["NO_PROXY"]
    [ca_file] = [word for word in owned.disk.read(plain.flags["private-registry"]).split() if word.endswith(".pem")]
    assert owned.disk.read(ca_file) == pem


async def test_a_server_keeps_a_new_agent_token_and_the_rule_for_its_passwords(owned):
    owned.install("server")
    await adopt_and_apply(owned, Role.MASTER, applied(K3S_AGENT_TOKEN="007"))
    await owned.hand_back()
    assert owned.repeat_first_command().flags == {"agent-token": "007"}
    assert owned.unit().value("ExecStartPre").endswith('/server/cred/passwd"')


async def test_a_worker_gets_no_key_that_only_a_server_knows(owned):
    owned.install("agent")
    await adopt_and_apply(owned, Role.WORKER, applied(K3S_AGENT_TOKEN="a", K3S_KUBECONFIG_MODE="644"))
    await owned.hand_back()
    assert keys_of(owned).keys() == {"server", "token"}


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize("restarts_agent", [False, True])
@pytest.mark.parametrize("changes", range(9))
async def test_a_call_that_was_interrupted_is_finished_by_the_next(owned, monkeypatch, changes, restarts_agent):
    options = {"config": f"{CONFIG}token: {PASSWORD}\n", "variables": f"{VARIABLES}K3S_URL={VIP}", "lines": "Nice=1\n"}
    before = owned.install(f"agent {FLAGS}", name="k3s-node", **options)
    await adopt_and_apply(owned, Role.WORKER)
    left = iter(range(changes))

    def until_the_power_fails(method):
        def change(disk, what):
            if next(left, None) is None:
                raise EngineError("the power has failed")
            return method(disk, what)

        return change

    with monkeypatch.context() as patch:
        patch.setattr(Disk, "write", until_the_power_fails(Disk.write))
        patch.setattr(Disk, "retire", until_the_power_fails(Disk.retire))
        with pytest.raises(EngineError, match="the power has failed"):
            await owned.hand_back()
    if restarts_agent:
        owned.units.running.clear()
        await owned.apply(Role.WORKER, applied(MAX_PODS))
    assert settings_of(await owned.hand_back()) == with_max_pods(before)
    assert (owned.result.endswith(FIRST_COMMAND), owned.unit().value("Nice")) == (True, "1")
    assert settings_of(owned.repeat_first_command()) == with_max_pods(before)


async def test_a_second_adoption_and_hand_back_lose_no_flag(owned):
    owned.install(f"server {FLAGS}", variables="K3S_DATA_DIR=/ssd\n")
    await adopt_and_apply(owned, Role.MASTER, applied(MAX_PODS, GOGC="50"))
    first = await owned.hand_back()
    await adopt_and_apply(owned, Role.MASTER, applied("--debug"))
    first.flags["debug"] = "true"
    assert await owned.hand_back() == first
    assert owned.repeat_first_command() == first
