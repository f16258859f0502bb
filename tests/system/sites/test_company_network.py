"""`p2p.proxy` and `k3s.registries` reach every machine, also one that is added later."""

import asyncio
import json

import pytest
import yaml

from kairos_sdk.service.environment import parse_environment
from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.debian_packages import install_packages
from kairos_testing.fleets import LabFleet
from kairos_testing.images import web_application
from kairos_testing.kubernetes import selected_distribution
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.private_ca import PrivateCa
from tests.system.real_cluster import TIMEOUT, are_ready, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1200)]

PASSWORD = 'pull: "#1"'
HTPASSWD = "ann:$2b$04$9hrwwAklXkrS4xiUlEj/OO7Gb7ADII4bLYnlhnNyx5C3xA0SZJgJy\n"
PRIVATE = "registry.corp.test:5000"
PUBLIC = "public.test:5001"
DOCKER_HUB = "registry-1.docker.io:443"
OWN_FILE = "/etc/rancher/k3s/registries.yaml"
OWN_TEXT = f"# mine\nmirrors:\n  own.test:\n    endpoint: [https://{PUBLIC}]\n"
TINYPROXY = 'Port 3128\nBasicAuth joe top.secret\nLogFile "/run/proxy.log"\nLogLevel Connect\n'


def settings_for(proxy, proxy_ca, registry_ca):
    access = {"auth": {"username": "ann", "password": PASSWORD}, "tls": {"ca": registry_ca.pem}}
    registries = {"mirrors": {"docker.io": {"endpoint": [f"https://{PRIVATE}"]}}, "configs": {PRIVATE: access}}
    url = f"http://joe:top%2Esecret@{proxy}:3128"
    return yaml.safe_dump({"p2p": {"proxy": {"url": url, "ca": proxy_ca.pem}}, "k3s": {"registries": registries}})


def write_own_file(machine):
    machine.path(OWN_FILE).parent.mkdir(parents=True, exist_ok=True)
    machine.path(OWN_FILE).write_text(OWN_TEXT)


async def start_registry(gateway, address, authority, **more):
    """Serve one image on the gateway's loopback, under a name that only the gateway resolves."""
    host, _, port = address.partition(":")
    with gateway.path("/etc/hosts").open("a") as hosts:
        hosts.write(f"127.0.0.1 {host}\n")
    gateway.path(f"/run/{host}.pem").write_text(authority.issue(host))
    http = {"addr": f"127.0.0.1:{port}", "tls": dict.fromkeys(("certificate", "key"), f"/run/{host}.pem")}
    config = {"version": "0.1", "storage": {"inmemory": {}}, "http": http, **more}
    gateway.path(f"/run/{host}.yaml").write_text(yaml.safe_dump(config))
    await gateway.start("docker-registry", "serve", f"/run/{host}.yaml", log=host)
    gateway.path("/run/shop.tar").write_bytes(web_application("shop:1", f"from {host}"))
    options = ("--insecure-policy", "copy", "--format=v2s2", "--dest-tls-verify=false", f"--dest-creds=ann:{PASSWORD}")
    copy = ("skopeo", "--tmpdir=/run/tmp", *options, "oci-archive:/run/shop.tar", f"docker://{address}/team/shop:1")
    await eventually(lambda: gateway.run(*copy, timeout=120), 120)


@pytest.mark.kubernetes
@pytest.mark.acceptance
async def test_a_later_machine_pulls_through_a_proxy_with_a_password_from_a_private_registry(forks):
    distribution = await asyncio.to_thread(selected_distribution)
    if distribution.engine != "k3s":
        pytest.skip("not run: only k3s has the setting `registries`")
    proxy_ca, registry_ca = PrivateCa.create("Proxy"), PrivateCa.create("Registry")
    async with cluster_of(forks, 1, distribution=distribution, elects=False) as cluster:
        gateway = await cluster.lab.add("gateway")
        await install_packages(gateway, "proxy-and-registry", ["tinyproxy-bin", "docker-registry"])
        gateway.path("/run/tinyproxy.conf").write_text(TINYPROXY)
        await gateway.start("tinyproxy", "-d", "-c", "/run/tinyproxy.conf")
        gateway.path("/run/htpasswd").write_text(HTPASSWD)
        await start_registry(gateway, PRIVATE, registry_ca, auth={"htpasswd": {"realm": "x", "path": "/run/htpasswd"}})
        await start_registry(gateway, PUBLIC, proxy_ca)  # as it looks behind a proxy that inspects TLS

        cluster.laptop.path("/run/site.yaml").write_text(settings_for(gateway.ipv4, proxy_ca, registry_ca))
        await kairos(cluster.laptop, "apply", "/run/site.yaml", "--yes")

        [master] = cluster.masters
        late = Agent(await cluster.lab.add("late"))
        await distribution.install(late.machine)
        write_own_file(late.machine)
        config = yaml.safe_load(master.machine.path(CONFIG).read_text())
        config["p2p"]["role"] = "worker"
        late.configure(yaml.safe_dump(config))
        await late.start()
        await until([late], are_ready, TIMEOUT, "Kubernetes is ready")

        pods = {
            "private": (late, f"{PRIVATE}/team/shop:1", PRIVATE),
            "mirrored": (late, "team/shop:1", PRIVATE),
            "inspected": (late, f"{PUBLIC}/team/shop:1", PUBLIC),
            "own-mirror": (late, "own.test/team/shop:1", PUBLIC),
            "restarted": (master, f"{PRIVATE}/team/shop:1", PRIVATE),
        }
        for pod, (agent, image, _) in pods.items():
            overrides = json.dumps({"spec": {"nodeName": agent.name}})
            await cluster.kubectl.run("run", pod, f"--image={image}", f"--overrides={overrides}")
        for pod, (_, _, source) in pods.items():
            await cluster.kubectl.run("wait", f"pod/{pod}", "--for=condition=Ready", "--timeout=300s", timeout=TIMEOUT)
            page = await cluster.kubectl.run("exec", pod, "--", "cat", "/www/index.html", timeout=TIMEOUT)
            assert page == f"from {source.partition(':')[0]}"

        assert late.machine.path(OWN_FILE).read_text() == OWN_TEXT
        requests = [line for line in gateway.path("/run/proxy.log").read_text().splitlines() if " HTTP/1." in line]
        # A node asks Docker Hub for the add-ons' images while it still imports them. No request is for the cluster.
        assert {line.split()[-2] for line in requests} - {DOCKER_HUB} == {PRIVATE, PUBLIC}


async def test_the_settings_reach_a_later_machine_stay_secret_and_can_be_removed(lab):
    def environment(agent):
        [file] = agent.machine.path("/etc/rancher/k3s").glob("*.env")
        return parse_environment(file.read_text())

    def generated(agent):
        return sorted(file.name for file in agent.machine.path("/var/lib/kairos/engine_k3s").glob("*.pem"))

    fleet = await LabFleet.create(lab)
    master = await fleet.add("master")
    await master.start()
    await fleet.wait_until_ready()
    authority = PrivateCa.create("Company")
    output = await fleet.apply(settings_for("127.0.0.1", authority, authority))
    assert "+ p2p.proxy.url: ***" in output
    assert f"+ k3s.registries.configs.{PRIVATE}.auth.password: ***" in output

    late = await fleet.add("late")
    write_own_file(late.machine)
    await late.start()
    await fleet.wait_until_ready()
    for agent in fleet.nodes:
        assert environment(agent)["HTTPS_PROXY"] == "http://joe:top%2Esecret@127.0.0.1:3128"
        assert agent.machine.path(environment(agent)["SSL_CERT_FILE"]).read_text() == authority.pem
        assert generated(agent) == ["proxy-ca.pem", "registry-0-ca.pem"]
        search = "grep -rlE 'Esecret|pull: .?\"#1' /var/lib/kairos /var/log /etc/rancher | xargs stat -c %a"
        assert set((await agent.machine.run("sh", "-c", search)).stdout.split()) == {"600"}
        assert "Esecret" not in (await agent.machine.run("kairos", "config")).stdout

    await fleet.kairos("apply", "--unset", "p2p.proxy", "--unset", "k3s.registries", "--yes")
    for agent in fleet.nodes:
        assert not environment(agent).keys() & {"HTTPS_PROXY", "SSL_CERT_FILE"}
        assert generated(agent) == []
    assert late.machine.path(OWN_FILE).read_text() == OWN_TEXT
