"""The duties of a master that need the VPN continue while its Kubernetes is stopped.

tests/cluster/test_acting_master.py has all other duties.
"""

import json
import sys
from dataclasses import dataclass
from functools import partial
from itertools import count

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, launch, until
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError, Machine
from tests.kubernetes.application_objects import endpoints, service
from tests.system.real_cluster import are_ready, logs_on_failure

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

OPEN_FORWARD = 7000
PORTS = count(8000)


@dataclass
class Scene:
    """`master` runs Kubernetes, and has the VPN address `address`. `shop` is the master of another cluster."""

    master: Machine
    address: str
    laptop: Machine
    shop: Machine


async def create(master, item):
    master.path("/run/object.json").write_text(json.dumps({"apiVersion": "v1", **item}))
    await master.run("k3s", "kubectl", "create", "-f", "/run/object.json")


async def create_config_map(master, name):
    await create(master, {"kind": "ConfigMap", "metadata": {"namespace": "kube-system", "name": name}})


async def until_printed(text, machine, *command):
    async def check():
        if text not in (output := (await machine.run(*command)).stdout):
            raise LabError(f"{command} does not print {text}: {output}")

    await eventually(check, 60)


async def start_pod(it):
    """Start a web server as the pod of the Service `web`, and return its page."""
    port = str(next(PORTS))
    await it.master.run("sh", "-ec", f"mkdir /run/{port}; echo pod-{port} > /run/{port}/index.html")
    await it.master.start(sys.executable, "-m", "http.server", "--directory", f"/run/{port}", port, log=port)
    item = endpoints("web") | {
        "ports": [{"name": "web", "port": int(port)}],
        "endpoints": [{"addresses": [it.address]}],
    }
    item["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"] = "endpointslice-controller.k8s.io"
    await create(it.master, {"apiVersion": "discovery.k8s.io/v1", **item})
    return f"pod-{port}"


async def start_forward(laptop, port):
    await laptop.start("kairos", "forward", "svc/web:80", f"--listen={port}", log=f"forward-{port}")


async def until_forwarded(laptop, port, page):
    await until_printed(page, laptop, "curl", "-sSf", "--noproxy", "*", "--max-time", "5", f"http://127.0.0.1:{port}")


async def load_balancers(it, name):
    spec = {"type": "LoadBalancer", "ports": [{"protocol": "TCP", "port": next(PORTS)}]}
    await create(it.master, service(name, **spec))
    await until_printed(f'"{it.address}"', it.master, "k3s", "kubectl", "get", "service", name)


async def names_of_applications(it, name):
    status = {"loadBalancer": {"ingress": [{"ip": it.address}]}}
    await create(it.master, {**ingress_object(name, f"{name}.kairos"), "status": status})
    await until_printed(f"{it.address} ", it.laptop, "getent", "hosts", f"{name}.kairos")


async def shared_services(it, name):
    name = f"shared-{name}"
    for cluster, exporter, importer in (("home", it.master, it.shop), ("shop", it.shop, it.master)):
        await create(exporter, service(name))
        await exporter.run("k3s", "kubectl", "label", "service", name, "kairos.io/share=yes")
        await until_printed(name, importer, "k3s", "kubectl", "get", "endpointslices", "-n", cluster)


async def forwards(it, _name):
    await it.master.run("k3s", "kubectl", "delete", "endpointslice", "web")
    page, new_forward = await start_pod(it), next(PORTS)
    await start_forward(it.laptop, new_forward)
    await until_forwarded(it.laptop, new_forward, page)
    await until_forwarded(it.laptop, OPEN_FORWARD, page)


async def test_every_duty_in_the_vpn_continues_while_kubernetes_is_stopped_on_any_one_master(lab):
    install_fake_k3s(lab.programs)
    *machines, laptop, shop = [await lab.add(name) for name in ("home-1", "home-2", "home-3", "laptop", "shop-1")]
    token = Network.new(1).token
    home = Network(3, 2, token)
    async with logs_on_failure(lab):
        masters = await launch(machines, home, network_id="home", dns=True)
        others = await launch([shop], Network(1, 0, token), network_id="shop")
        Agent(laptop).configure(home.cloud_config(network_id="home", dns=True))
        await laptop.start("kairos", "bridge", "--config", CONFIG)
        *seen, _ = await until([*masters, *others], are_ready, 240, "two clusters")
        scenes = [
            Scene(each, status["me"]["address"], laptop, shop) for each, status in zip(machines, seen, strict=True)
        ]
        await create_config_map(machines[0], "kube-proxy")  # as on kubeadm: k3s has its own load balancer
        await create(machines[0], service("web"))
        page = await start_pod(scenes[0])
        await start_forward(laptop, OPEN_FORWARD)
        await until_forwarded(laptop, OPEN_FORWARD, page)

        for number, stopped in enumerate(machines):
            await stopped.run("kairos", "engine", "stop", timeout=120)
            scene, name = scenes[number - 1], f"without-{stopped.name}"
            await eventually(partial(create_config_map, scene.master, name), 60)  # etcd has a leader again
            for duty in (load_balancers, names_of_applications, shared_services, forwards):
                await duty(scene, name)
            assert not are_ready([await masters[number].status()])
            await stopped.run("kairos", "engine", "start", timeout=120)
            await until(masters, are_ready, 120, "all masters are ready again")
