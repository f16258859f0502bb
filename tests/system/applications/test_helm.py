"""A chart from `helm create` keeps its HTTPS through all of Helm's commands, and through an upgrade of Kairos."""

import asyncio
import hashlib
import json
import shutil
import signal
import ssl
from base64 import b64decode
from dataclasses import dataclass
from pathlib import Path

import pytest

from bench.idling.commits import install_commit
from kairos_testing.agents import Agent, Network, until
from kairos_testing.images import REGISTRY, pull, web_application
from kairos_testing.kubernetes import Kubectl, fetch_kubernetes
from kairos_testing.kubernetes.gateway_api import GROUP
from kairos_testing.kubernetes.images import busybox_files, image_archive, with_libraries
from kairos_testing.kubernetes.ingress import ingress_object, install_traefik, until_traefik_runs
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.system_packages import fetch_busybox
from kairos_testing.kubernetes.tools import install_helm, install_podman
from kairos_testing.lab import Lab, LabError
from tests.system.applications.https_visitor import visiting
from tests.system.real_cluster import KEY, TIMEOUT, are_ready, cluster_of, kairos, logs_on_failure

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1800)]

RELEASE = "672f4b32"
HOST = "shop.kairos"
PAGE = "Welcome to the shop"
ROOT = "/run/ca.crt"
CURL = ("curl", "-sSf", "--noproxy", "*", "--max-time", "20")

DOCKERFILE = """FROM localhost/base:1
COPY index.html /www/
CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]
"""


@dataclass
class Helm:
    """Runs Helm in the namespace `shop`, on the machine of a kubectl, with the chart that `helm create` writes."""

    kubectl: Kubectl

    @classmethod
    async def set_up(cls, kubectl):
        await install_helm(kubectl.machine)
        await kubectl.run("create", "namespace", "shop")
        helm = cls(kubectl)
        await helm.run("create", "/run/shop")
        return helm

    async def run(self, *words):
        environment = {"KUBECONFIG": self.kubectl.kubeconfig}
        await self.kubectl.machine.run("helm", "--namespace=shop", *words, env=environment, timeout=TIMEOUT)

    async def deploy(self, command, release, **values):
        values |= {"image": {"repository": f"{REGISTRY}/shop", "tag": "1"}, "service": {"port": 8080}}
        # A busy host can exceed the chart's one second, and the pod would then be restarted.
        values |= {probe: {"timeoutSeconds": 30} for probe in ("livenessProbe", "readinessProbe")}
        self.kubectl.machine.path("/run/values.json").write_text(json.dumps(values))
        await self.run(command, release, "/run/shop", "--values=/run/values.json", "--wait")

    async def deploy_shop(self, command, secret=None):
        hosts = [{"host": HOST, "paths": [{"path": "/", "pathType": "Prefix"}]}]
        tls = [{"hosts": [HOST], "secretName": secret}] if secret else []
        await self.deploy(command, "shop", ingress={"enabled": True, "hosts": hosts, "tls": tls})

    async def ingress(self):
        return await self.kubectl.get("ingress", "shop", "--namespace=shop", "--show-managed-fields")

    async def certificate(self, secret):
        """Wait until a Secret exists, and return the hash of its first certificate."""
        found = await eventually(lambda: self.kubectl.get("secret", secret, "--namespace=shop"), 120)
        leaf = "".join(b64decode(found["data"]["tls.crt"]).decode().partition(ssl.PEM_FOOTER)[:2])
        return hashlib.sha256(ssl.PEM_cert_to_DER_cert(leaf)).hexdigest()

    async def until_objects(self, kinds, wanted):
        async def check():
            found = set((await self.kubectl.run("get", kinds, "--namespace=shop", "--output=name")).split())
            if found != wanted:
                raise LabError(f"the namespace has {sorted(found)}")

        await eventually(check, 120)

    async def until_nothing_is_left(self):
        kinds = (await self.kubectl.run("api-resources", "--namespaced", "--verbs=list", "--output=name")).split()
        wanted = {"serviceaccount/default", "configmap/kube-root-ca.crt", "configmap/kairos-root-ca.crt"}
        await self.until_objects(",".join(each for each in kinds if not each.startswith("events")), wanted)


def managers_of(item):
    return {each["manager"] for each in item["metadata"]["managedFields"] if "subresource" not in each}


async def until_page(machine, host, *options):
    async def fetch():
        return (await machine.run(*CURL, "--cacert", ROOT, *options, f"https://{host}")).stdout

    assert await eventually(fetch, 120) == PAGE


async def test_a_chart_keeps_https_through_upgrades_and_rollbacks_and_leaves_nothing(forks):
    """One cluster serves all steps, since forming it takes most of the time."""
    async with cluster_of(forks, 1, elects=False) as cluster:
        laptop = cluster.laptop
        await install_traefik(cluster.kubectl, gateway_api=True)
        await build_and_push(laptop)
        await kairos(laptop, "https", "enable")
        laptop.path(ROOT).write_text(await kairos(laptop, "https", "certificate"))
        await until_traefik_runs(cluster.kubectl)
        helm = await Helm.set_up(cluster.kubectl)
        colleague = await add_colleague(cluster)

        await helm.deploy_shop("install")
        await until_page(laptop, HOST)
        await create_own_certificate(laptop)
        async with visiting(laptop, HOST, PAGE, "/run/roots.crt") as visitor:
            await check_upgrades_and_rollbacks(helm, visitor)
            await check_http_route(helm)
            await restart_coredns(cluster.kubectl)
            await check_pod_of_another_namespace(colleague)
            await check_host_is_refused(colleague)
            await visitor.until_served_with(await helm.certificate("shop-kairos-tls"))

        await helm.run("uninstall", "shop", "--wait")
        await helm.until_nothing_is_left()
        await check_host_passes_on(colleague, laptop)


async def build_and_push(laptop):
    await install_podman(laptop)
    files = busybox_files(await asyncio.to_thread(fetch_busybox))
    files |= with_libraries("/bin/curl", Path(shutil.which("curl")))
    laptop.path("/run/base.tar").write_bytes(image_archive(files, {"localhost/base:1": ()}))
    laptop.path("/run/source").mkdir()
    laptop.path("/run/source/Dockerfile").write_text(DOCKERFILE)
    laptop.path("/run/source/index.html").write_text(PAGE)
    await laptop.run("podman", "load", "--input", "/run/base.tar", timeout=TIMEOUT)
    await laptop.run("podman", "build", "--tag", "shop:1", "/run/source", timeout=TIMEOUT)
    await kairos(laptop, "image", "push", "shop:1")


async def add_colleague(cluster):
    await cluster.kubectl.run("create", "namespace", "team")
    kubeconfig = await kairos(cluster.laptop, "get-kubeconfig", "--user=alice", "--role=edit", "--namespace=team")
    return Kubectl.with_kubeconfig(cluster.laptop, kubeconfig, ("kubectl", "--namespace=team"))


async def create_own_certificate(laptop):
    """Write a self-signed certificate with its key, and a file of roots that has it and the cluster's."""
    subject = ("-subj", f"/CN={HOST}", "-addext", f"subjectAltName=DNS:{HOST}")
    await laptop.run("openssl", "req", "-x509", "-nodes", *subject, "-keyout", "/run/own.key", "-out", "/run/own.crt")
    laptop.path("/run/roots.crt").write_text(laptop.path(ROOT).read_text() + laptop.path("/run/own.crt").read_text())


async def check_upgrades_and_rollbacks(helm, visitor):
    async def until_only(secret, *others):
        await helm.until_objects("secrets", {f"secret/{name}" for name in (secret, *others, *await releases())})
        await visitor.until_served_with(await helm.certificate(secret))
        assert managers_of(await helm.ingress()) == {"helm"}

    async def releases():
        found = await helm.kubectl.get("secrets", "--namespace=shop", "--selector=owner=helm")
        return [each["metadata"]["name"] for each in found["items"]]

    await until_only("shop-kairos-tls")
    await helm.deploy_shop("upgrade", "missing")
    await until_only("shop-kairos-tls")
    await helm.deploy_shop("upgrade")
    await until_only("shop-kairos-tls")
    await helm.run("rollback", "shop", "2", "--wait")
    await until_only("shop-kairos-tls")

    await helm.kubectl.run("create", "secret", "tls", "own", "-n", "shop", "--cert=/run/own.crt", "--key=/run/own.key")
    own = await helm.certificate("own")
    await helm.deploy_shop("upgrade", "own")
    await until_only("own")
    await helm.run("rollback", "shop", "1", "--wait")
    await until_only("shop-kairos-tls", "own")
    assert await helm.certificate("own") == own
    await helm.kubectl.run("delete", "secret", "own", "--namespace=shop")


async def check_http_route(helm):
    listener = {"name": "https", "port": 8443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "gateway"}]}}
    gateway = {
        "apiVersion": f"{GROUP}/v1",
        "kind": "Gateway",
        "metadata": {"name": "gateway", "namespace": "shop"},
        "spec": {"gatewayClassName": "traefik", "listeners": [listener]},
    }
    await helm.kubectl.apply(gateway)
    route = {
        "enabled": True,
        "parentRefs": [{"name": "gateway", "sectionName": "https"}],
        "hostnames": ["blog.kairos"],
        "rules": [{"matches": [{"path": {"type": "PathPrefix", "value": "/"}}]}],
    }
    await helm.deploy("install", "blog", httpRoute=route)
    await until_page(helm.kubectl.machine, "blog.kairos")
    found = await helm.kubectl.get("httproute", "blog-shop", "--namespace=shop", "--show-managed-fields")
    assert managers_of(found) == {"helm"}
    await helm.run("uninstall", "blog", "--wait")
    await helm.kubectl.run("delete", "gateway", "gateway", "--namespace=shop")


async def restart_coredns(kubectl):
    """The kit's CoreDNS reads its configuration only when it starts, which can be before Kairos has added its names."""
    await kubectl.run("delete", "pods", "--namespace=kube-system", "--selector=k8s-app=kube-dns", timeout=TIMEOUT)
    await kubectl.run("rollout", "status", "--namespace=kube-system", "deployment/coredns", timeout=TIMEOUT)


async def check_pod_of_another_namespace(colleague):
    container = {
        "name": "client",
        "image": f"{REGISTRY}/shop:1",
        "volumeMounts": [{"name": "root", "mountPath": "/etc/kairos"}],
    }
    spec = {"containers": [container], "volumes": [{"name": "root", "configMap": {"name": "kairos-root-ca.crt"}}]}
    metadata = {"name": "client", "labels": {"app": "client"}}
    await colleague.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    await colleague.run("wait", "--for=condition=Ready", "pod/client", "--timeout=5m", timeout=TIMEOUT)
    request = ("exec", "client", "--", *CURL, f"https://{HOST}")
    assert await colleague.run(*request, "--cacert", "/etc/kairos/ca.crt") == PAGE
    with pytest.raises(LabError, match=r"curl: \((60|77)\)"):  # it cannot verify the certificate without the root
        await colleague.run(*request)
    await colleague.run("expose", "pod", "client", "--port=80", "--target-port=8080")


def ingress_of_the_team(host):
    return ingress_object("client", host) | {"metadata": {"name": "client"}}


async def check_host_is_refused(colleague):
    for host in (HOST, "*.kairos"):
        with pytest.raises(LabError, match="kairos-hosts"):
            await colleague.apply(ingress_of_the_team(host))
    await colleague.apply(ingress_of_the_team("team.kairos"))
    with pytest.raises(LabError, match="kairos-hosts"):
        await colleague.apply(ingress_of_the_team(HOST))
    await until_page(colleague.machine, "team.kairos")


async def check_host_passes_on(colleague, laptop):
    await eventually(lambda: colleague.apply(ingress_of_the_team(HOST)), 120)
    await until_page(laptop, HOST)


async def test_a_cluster_of_0_3_0_keeps_its_name_certificate_and_image(forks, tmp_path):
    released = await asyncio.to_thread(install_commit, RELEASE, tmp_path / "release")
    async with Lab(forks=forks, containers=True) as lab, logs_on_failure(lab):
        node = await lab.add("node")
        old = await start_cluster(node, released)
        helm = await Helm.set_up(Kubectl(node, "/etc/kubernetes/admin.conf"))
        await install_traefik(helm.kubectl)
        node.path("/run/shop.tar").write_bytes(web_application("shop:1", PAGE))
        for words in (("image", "push", "/run/shop.tar"), ("https", "enable")):
            await node.run(released, *words, env=KEY, timeout=TIMEOUT)
        root = (await node.run(released, "https", "certificate", env=KEY)).stdout
        node.path(ROOT).write_text(root)
        await helm.deploy_shop("install")
        await until_page(node, HOST)
        [section] = (await helm.ingress())["spec"]["tls"]
        certificate = await helm.certificate(section["secretName"])
        digest = await pull(node, "shop:1")
        addresses = await addresses_of_traefik(helm.kubectl)

        # The VPN pauses while the agent restarts, so this client uses the node's host port.
        neighbor = await lab.add("neighbor")
        neighbor.path(ROOT).write_text(root)
        await until_page(neighbor, HOST, "--resolve", f"{HOST}:443:{node.ipv4}")
        async with visiting(neighbor, HOST, PAGE, ROOT, node.ipv4) as visitor:
            await old.stop(signal.SIGTERM)
            new = Agent(node)
            await new.start()
            await until([new], are_ready, TIMEOUT, "Kubernetes is ready")
            await eventually(lambda: require_no_tls(helm), 120)
            await visitor.until_served_with(certificate)
            assert {each["certificate"] for each in visitor.visits()} == {certificate}
            assert managers_of(await helm.ingress()) == {"helm"}
            await until_page(node, HOST)
            assert await kairos(node, "https", "certificate") == root
            assert await pull(node, "shop:1") == digest
            assert await addresses_of_traefik(helm.kubectl) == addresses

            await helm.deploy_shop("upgrade", "shop-tls")
            await visitor.until_served_with(await helm.certificate("shop-tls"))
        await helm.run("uninstall", "shop", "--wait")
        await helm.until_nothing_is_left()


async def start_cluster(node, program):
    """Start a cluster of one node, which has the operator key."""
    distribution = await asyncio.to_thread(fetch_kubernetes)
    await distribution.install(node)
    settings = distribution.settings()
    for component in ("controllerManager", "scheduler"):  # they would exit if a busy host stalls the API
        settings["cluster"][component] = {"extraArgs": [{"name": "leader-elect", "value": "false"}]}
    network = Network.new(1, operator=True)
    node.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
    agent = Agent(node, program)
    agent.configure(network.cloud_config(sections={"kubeadm": settings}, plugins={"engine": "kubeadm"}, dns=True))
    await agent.start()
    await until([agent], are_ready, TIMEOUT, "Kubernetes is ready")
    return agent


async def addresses_of_traefik(kubectl):
    return (await kubectl.get("service", "traefik", "--namespace=kube-system"))["status"]["loadBalancer"]["ingress"]


async def require_no_tls(helm):
    if tls := (await helm.ingress())["spec"].get("tls"):
        raise LabError(f"the Ingress still has the section {tls}")
