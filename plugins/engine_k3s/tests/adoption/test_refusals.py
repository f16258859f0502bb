"""Adoption refuses what a restart under Kairos would change, and nothing else. No message has a secret."""

import os

import pytest
from kairos_engine_k3s.adoption import installation
from kairos_engine_k3s.adoption.unit import UNITS

from kairos_core import EngineError

CONFIG = "/etc/rancher/k3s/config.yaml"
UNIT = f"{UNITS}/k3s.service"


async def refusal(owned):
    with pytest.raises(EngineError) as caught:
        await owned.survey()
    assert "hunter2" not in str(caught.value)
    return str(caught.value)


@pytest.mark.parametrize(
    "command",
    [
        "server --token hunter2 --cluster-init --disable=traefik,servicelb",
        "server -t hunter2 -v=2 --v=3 --debug=false --flannel-external-ip=0",
        "--debug server --egress-selector-mode agent --node-name=server",
        "server --kubelet-arg=--max-pods=250 --node-label a=b --node-label= --a-later-switch --tls-san a",
    ],
)
async def test_flags_in_any_spelling_match_the_annotation_of_the_node(owned, command):
    owned.install(command, config="kubelet-arg: [--v=2]\nselinux: true\nunknown-key: 1\n")
    found = await owned.survey()
    assert "hunter2" not in f"{found!r} {found.summary}"


@pytest.mark.parametrize(
    ("old", "new", "named"),
    [("traefik", "servicelb", "(--disable)"), ("--disable", "--tls-san", "(--disable, --tls-san)")],
)
async def test_a_flag_that_k3s_has_never_started_with_is_named(owned, old, new, named):
    owned.install("server --token hunter2 --disable traefik")
    owned.write(UNIT, owned.disk.read(UNIT).replace(old, new))
    assert f"other flags than its files have {named}" in await refusal(owned)


async def test_a_deleted_configuration_is_noticed(owned):
    owned.install("server", config="token: hunter2\ncluster-cidr: 10.52.0.0/16\n")
    owned.disk.path(CONFIG).unlink()
    assert "(--cluster-cidr, --token)" in await refusal(owned)


@pytest.mark.parametrize("file", [UNIT, f"{UNIT}.env", CONFIG, "/etc/rancher/k3s/registries.yaml"])
async def test_a_file_that_is_newer_than_the_process_is_named(owned, file):
    owned.install("server", config="debug: true")
    owned.disk.path(file).touch()
    os.utime(owned.disk.path(file), (0, owned.unix_started + 60))
    assert (await refusal(owned)).startswith(f"{file} changed after k3s started")


@pytest.mark.parametrize(
    ("lines", "named"),
    [
        ("ExecStopPost=/usr/local/bin/k3s-killall.sh", f"ExecStopPost= in {UNIT}"),
        ("User=pi", f"User= in {UNIT}"),
        ("KillMode=mixed", "KillMode=process"),
        (f"ExecStartPre=/bin/sh -c 'echo A=hunter2 > {UNIT}.env'", f"may write {UNIT}.env"),
        ("ExecStart=\nExecStart=/opt/k3s/k3s server", "starts /opt/k3s/k3s"),
        ("ExecStart=\nExecStart=/usr/local/bin/k3s server --debug hunter2", "ExecStart= of k3s.service"),
        ("ExecStart=\nExecStart=/usr/local/bin/k3s server --kubelet-arg --v=2", "--kubelet-arg=VALUE"),
    ],
)
async def test_a_line_that_kairos_cannot_keep_is_named(owned, lines, named):
    owned.install("server", lines=lines)
    assert named in await refusal(owned)


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("/etc/default/k3s-agent", "K3S_URL=https://a:6443\nK3S_TOKEN=hunter2\nK3S_NODE_NAME=pi-1\nGOGC=50\n"),
        (f"{UNITS}/service.d/proxy.conf", "[Service]\nEnvironment=HTTPS_PROXY=http://proxy\nProtectHome=no\n"),
        (f"{UNITS}/k3s-agent.service.d/forgotten.conf", "ExecStart=\nUser=pi\n"),
    ],
)
async def test_settings_that_kairos_overrides_or_keeps_are_no_reason_to_refuse(owned, file, text):
    owned.write(file, text)
    owned.install("agent")
    assert (await owned.survey()).summary["unit"] == "k3s-agent"


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("/etc/default/k3s", "K3S_TOKEN_FILE=/hunter2"),
        ("/etc/default/k3s", "K3S_URL=https://hunter2:6443"),
        ("/etc/sysconfig/k3s", "K3S_DATA_DIR=/hunter2"),  # the owner's unit does not read it
        (f"{UNITS}/service.d/all.conf", "[Service]\nEnvironment=K3S_TOKEN_FILE=/hunter2\n"),
        (f"{UNITS}/service.d/all.conf", "[Service]\nEnvironmentFile=-/etc/all\n"),
    ],
)
async def test_a_file_that_would_override_kairos_is_named(owned, file, text):
    owned.write(file, text)
    owned.install("server")
    assert f" {file}" in await refusal(owned)


async def test_an_unused_drop_in_for_the_name_of_kairos_unit_is_named(owned):
    owned.write(f"{UNITS}/k3s-agent.service.d/old.conf", "[Service]\nNice=1\n")
    owned.install("agent", name="k3s-node")
    assert f"the unused {UNITS}/k3s-agent.service.d/old.conf" in await refusal(owned)


@pytest.mark.parametrize("text", ["{token: hunter2, debug: true}", "token: &t hunter2\nagent-token: *t\n"])
async def test_a_configuration_that_cannot_be_edited_is_named(owned, text):
    owned.install("server", config=text)
    assert f"cannot edit {CONFIG}" in await refusal(owned)


async def test_a_server_unit_that_an_upgrade_has_enabled_on_a_worker_is_named(owned):
    owned.install("server")
    owned.install("agent")
    owned.disk.path(f"{UNITS}/multi-user.target.wants").mkdir()
    owned.disk.path(f"{UNITS}/multi-user.target.wants/k3s.service").symlink_to("../k3s.service")
    assert (await refusal(owned)).endswith("systemctl disable k3s")


async def test_a_server_whose_member_of_etcd_has_another_address_is_refused(owned):
    owned.install("server")
    owned.node["metadata"]["annotations"]["etcd.k3s.cattle.io/node-address"] = owned.ADDRESS
    await owned.survey()
    owned.node["metadata"]["annotations"]["etcd.k3s.cattle.io/node-address"] = "203.0.113.7"
    assert "etcd knows it as 203.0.113.7" in await refusal(owned)


async def test_a_node_that_is_not_ready_is_refused(owned):
    owned.install("agent")
    owned.node["status"]["conditions"][0]["status"] = "Unknown"
    assert await refusal(owned) == "its Node pi-1 is not Ready"


async def test_a_name_that_is_too_long_for_a_host_is_refused(owned):
    owned.install("agent")
    owned.node["metadata"]["name"] = "a" * 60 + ".example"
    assert "--node-name" in await refusal(owned)


@pytest.mark.parametrize(
    ("addresses", "reason"),
    [
        ((), "has no InternalIP"),
        (("192.168.1.99",), "none of its interfaces has the address 192.168.1.99"),
        (("192.168.1.222",), "may be a virtual IP"),
        (("2001:db8::11", "192.168.1.11"), "prefer IPv6"),
    ],
)
async def test_an_address_that_must_not_be_written_down_is_refused(owned, addresses, reason):
    owned.addresses.interfaces.update({"192.168.1.222": "eth0", "2001:db8::11": "eth0"})
    owned.node["spec"]["podCIDRs"].append("fd42::/64")
    owned.set_node_addresses(*addresses)
    owned.install("server")
    assert reason in await refusal(owned)


def shown(name, command, state="active"):
    """Return what `systemctl show` prints for a service."""
    return (
        f"ExecMainStartTimestampMonotonic=1\nExecStart={{ path={command.split()[0]} ; argv[]={command} ; pid=7 }}\n"
        f"Id={name}.service\nActiveState={state}\nFragmentPath={UNITS}/{name}.service\nDropInPaths=/a.conf /b.conf\n"
        "InvocationID=f00\n"
    )


async def find_among(owned, monkeypatch, *services):
    async def systemctl(*_):
        return 0, "\n".join(services)

    owned.disk.path("/run/systemd/system").mkdir(parents=True)
    monkeypatch.setattr(installation, "run_program", systemctl)
    return await installation.find_running(owned.disk)


async def test_the_service_of_k3s_is_found_among_stopped_ones_and_those_that_use_its_tools(owned, monkeypatch):
    others = shown("k3s", "/bin/k3s server", "failed"), shown("forward", "/bin/k3s kubectl proxy"), shown("a", "/bin/a")
    found = await find_among(owned, monkeypatch, *others, shown("k3s-node", "/bin/k3s agent"))
    assert (found.name, found.files) == ("k3s-node", (f"{UNITS}/k3s-node.service", "/a.conf", "/b.conf"))


@pytest.mark.parametrize(
    ("commands", "reason"),
    [(["/bin/sh -c k3s"], "no running service"), (["/bin/k3s server", "/bin/k3s agent -t hunter2"], "0.service, 1.")],
)
async def test_there_must_be_exactly_one_service_of_k3s(owned, monkeypatch, commands, reason):
    with pytest.raises(EngineError, match=reason) as caught:
        await find_among(owned, monkeypatch, *(shown(*each) for each in enumerate(commands)))
    assert "hunter2" not in str(caught.value)


async def test_a_k3s_before_1_31_is_refused(owned):
    owned.install("server")
    owned.disk.path("/usr/local/bin/k3s").write_text("#!/bin/sh\necho 'k3s version v1.30.14+k3s2 (1a2b3c4d)'\n")
    assert "from 1.31 on, but not v1.30.14+k3s2. First upgrade k3s" in await refusal(owned)
