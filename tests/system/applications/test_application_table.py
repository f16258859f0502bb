"""The table of applications in the dashboard and in `kairos open`, and what the status and the doctor say of them."""

import json
import re
import sys
import time
from dataclasses import replace

import pytest
from kairos_apps.report import Report, State
from kairos_apps.states import ENABLE, NO_AUTHORITY

from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.ingress import ingress_object, install_traefik, until_traefik_runs
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.laptop import Laptop
from kairos_testing.volumes import claim_object
from tests.system.browser import PHONE, URL, open_browser
from tests.system.real_cluster import TIMEOUT, are_ready, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(2400)]

MARKUP = "<img src=x onerror=alert(1)>"
SERVE = "mkdir /www; echo Hello >/www/index.html; trap exit TERM; httpd -f -p 8080 -h /www & wait"
DOES_NOT_EXIST = {"httpGet": {"path": "/missing", "port": 8080}, "periodSeconds": 2}


async def test_the_dashboard_shows_text_as_text_and_broken_applications_first(lab, tmp_path):
    odd = Report(
        host=f"{MARKUP}.kairos", state=State.DOWN, reason=MARKUP + "x" * 700, nodes=(MARKUP,), images=(MARKUP,)
    )
    reports = [
        *(Report(host=f"app-{n}.kairos", state=State.READY) for n in range(2000)),
        Report(host="wiki.kairos", state=State.DEGRADED, reason="the path /api is down", claims=("a/old", "a/new")),
        Report(host="*.blog.kairos", state=State.STARTING, claims=("a/new", "a/first")),
        Report(host="shop.example.org", state=State.READY, has_certificate=True),
        odd,
    ]
    reports = [
        replace(each, https_problem="HTTPS is not enabled", https_remedy=ENABLE, https_code=NO_AUTHORITY)
        for each in reports
    ]
    volumes = [
        {"claim": f"a/{name}", "report": {"time": time.time() - age}} for name, age in (("old", 9e3), ("new", 9))
    ]
    async with open_browser(await lab.add("laptop"), tmp_path) as operator:
        page = operator.page
        await operator.start("kairos", "bridge", "--dht=false", KAIROS_TOKEN=Network.new(1).token)
        await page.route("**/apps?details=1", lambda route: route.fulfill(json=[each.to_json() for each in reports]))
        await page.route("**/volumes?cached=1", lambda route: route.fulfill(json={"volumes": volumes}))
        await page.goto(URL)
        await operator.sees("^2 hours ago$", "#apps td.backup")
        rows = page.locator("#app-rows tr")
        assert (await rows.locator("b").all_inner_texts())[:4] == ["down", "degraded", "starting", "ready"]
        assert (await rows.locator(".backup").all_inner_texts())[:4] == ["–", "2 hours ago", "never", "–"]
        assert (await rows.first.inner_text()).count(MARKUP) == 4
        assert await page.locator("#apps img").count() == 0
        assert (await page.locator("#apps").inner_text()).count("HTTPS is not enabled") == 1
        await operator.sees(f"^HTTPS is not enabled. {ENABLE}$", "#app-https")
        assert (await rows.locator("a").all_inner_texts())[:2] == ["http://wiki.kairos", "http://app-0.kairos"]
        await operator.inspect_variants("many-applications")

        await operator.click("Show 100 more applications")
        assert await rows.count() == 110
        await page.get_by_label("Find an application").fill("example.org")
        assert await rows.locator("a").get_attribute("href") == "https://shop.example.org"
        await page.get_by_label("Find an application").fill("WIKI degraded")
        assert await rows.count() == 1

        await rows.locator("a").click()
        await operator.sees("^kairos open wiki.kairos$", "#dialog .command")
        await operator.inspect("not-signed-in", size=PHONE)
        await operator.click("Close")

        await page.goto(f"{URL}#token={operator.token}")
        await page.route("**/apps/wiki.kairos/link", lambda route: route.fulfill(json={"url": f"{URL}api/v1/https"}))
        async with page.context.expect_page() as opened:
            await rows.locator("a").click()
        tab = await opened.value
        await tab.wait_for_url(f"{URL}api/v1/https")
        assert await tab.evaluate("opener") is None
        await tab.close()


async def test_the_dashboards_link_works_on_a_laptop_without_the_vpn(lab, tmp_path):
    install_engine(lab)
    node = await lab.add("node")
    network = Network.new(1, operator=True)
    laptop = await Laptop.set_up(await lab.add("laptop"))
    agents = await launch([node], network)
    address = (await until(agents, are_ready, TIMEOUT, "Kubernetes is ready"))[0]["me"]["address"]
    node.path("/run/tmp/index.html").write_text("Hello")
    await node.start(sys.executable, "-m", "http.server", "--bind", address, "--directory", "/run/tmp", "80")
    item = {**ingress_object("shop", "shop.kairos"), "status": {"loadBalancer": {"ingress": [{"ip": address}]}}}
    node.path("/run/object.json").write_text(json.dumps(item))
    await node.run("k3s", "kubectl", "create", "-f", "/run/object.json")
    await laptop.add_cluster("kairos", network, network.cloud_config())
    async with open_browser(laptop.machine, tmp_path) as operator:
        await operator.page.goto((await laptop.sh("kairos dashboard --no-open")).stdout.strip())
        async with operator.page.context.expect_page() as opened:
            await operator.page.get_by_role("link", name="http://shop.kairos").click()
        tab = await opened.value
        await tab.get_by_text("Hello").wait_for()
        assert tab.url.startswith("http://shop.localhost:")


def application(name, *, pod=None, service=None, replicas=1, **container):
    """Return an Ingress, a Service and a Deployment that work, unless the arguments break them."""
    metadata = {"name": name, "namespace": "default"}
    main = {"name": "main", "image": BUSYBOX, "imagePullPolicy": "Never", "command": ["sh", "-c", SERVE], **container}
    spec = {"containers": [main], "terminationGracePeriodSeconds": 1, **(pod or {})}
    template = {"metadata": {"labels": {"app": name}}, "spec": spec}
    deployment = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    service = {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}], **(service or {})}
    return [
        ingress_object(name, f"{name}.kairos"),
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": deployment},
    ]


def applications(master, worker):
    """Return the objects, the state and a pattern of the reason of each application."""
    second_path = ingress_object("api", "paths.kairos")
    second_path["spec"]["rules"][0]["http"]["paths"][0]["path"] = "/api"
    data = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "shop"}}]}
    secret = {"volumes": [{"name": "key", "secret": {"secretName": "key"}}]}
    shop = application("shop", pod=data | on(master), volumeMounts=[{"name": "data", "mountPath": "/data"}])
    external = {"type": "ExternalName", "externalName": "nas.invalid", "selector": None}
    return {
        "shop": ([claim_object("shop"), *shop], "ready", "^$"),
        "remote": (application("remote", pod=on(worker)), "ready", "^$"),
        "paths": ([*application("paths", pod=on(master)), second_path], "degraded", "/api is down: .*api does not exi"),
        "lost": (application("lost")[:1], "down", "the Service default/lost does not exist"),
        "port": (application("port", service={"ports": [{"port": 81}]})[:2], "down", "has no TCP port 80, only 81"),
        "typo": (application("typo")[:2], "down", "the selector app=typo .* matches no"),
        "named": (
            application("named", pod=on(master), service={"ports": [{"port": 80, "targetPort": "http"}]}),
            "down",
            "targetPort 'http', but no ready pod has a port of that name",
        ),
        "external": (application("external", service=external)[:2], "unknown", "ExternalName for nas.invalid"),
        "pull": (application("pull", image="images.invalid/pull:2"), "down", "ErrImageNeverPull: .*invalid/pull:2"),
        "crash": (application("crash", command=["sh", "-c", "exit 3"]), "down", "CrashLoopBackOff: .*exit code 3"),
        "probe": (application("probe", readinessProbe=DOES_NOT_EXIST), "down", "Readiness probe failed: .*404"),
        "liveness": (
            application("liveness", livenessProbe=DOES_NOT_EXIST),
            "down",
            "CrashLoopBackOff: .*Liveness probe failed: .*404",
        ),
        "large": (application("large", resources={"requests": {"cpu": "500"}}), "down", "Insufficient cpu"),
        "mount": (
            application("mount", pod=secret, volumeMounts=[{"name": "key", "mountPath": "/key"}]),
            "down",
            'FailedMount: .*secret "key" not found',
        ),
        "account": (application("account", pod={"serviceAccountName": "none"}), "down", "FailedCreate: .*not found"),
        "zero": (application("zero", replicas=0), "stopped", "scaled to zero"),
    }


def on(agent):
    return {"nodeSelector": {"kubernetes.io/hostname": agent.name}, "tolerations": [{"operator": "Exists"}]}


async def until_states(laptop, **expected):
    """Wait until each application has a state, and a reason that matches a pattern. Return the rows by name."""

    async def check():
        rows = {row["host"].removesuffix(".kairos"): row for row in json.loads(await kairos(laptop, "open", "--json"))}
        found = {name: (row["state"], row["reason"]) for name, row in rows.items()}
        for name, (state, pattern) in expected.items():
            if name not in found or found[name][0] != state or not re.search(pattern, found[name][1]):
                raise LabError(f"{name} is not {state} with {pattern!r}: {found}")
        return rows

    return await eventually(check, TIMEOUT)


async def until_down(machine, is_expected):
    """Wait until the status names the expected applications as down, and return it."""

    async def check():
        status = json.loads(await kairos(machine, "status", "--json"))
        if not is_expected(set(re.findall(r"(\w+)\.kairos", status["facts"].get("down", "")))):
            raise LabError(str(status["facts"]))
        return status

    return await eventually(check, TIMEOUT)


@pytest.mark.kubernetes
async def test_each_broken_application_has_its_true_reason(forks, tmp_path):
    async with cluster_of(forks, 2, elects=False) as cluster:
        laptop = cluster.laptop
        kubectl = cluster.kubectl
        master, worker = cluster.agents
        await install_traefik(kubectl)
        patch = json.dumps({"spec": {"template": {"spec": on(master)}}})
        await kubectl.run("patch", "-n", "kube-system", "deployment/traefik", "--patch", patch)
        await until_traefik_runs(kubectl, TIMEOUT)
        cases = applications(master, worker)
        await kubectl.apply(*(item for items, _, _ in cases.values() for item in items))

        rows = await until_states(laptop, **{name: (state, pattern) for name, (_, state, pattern) in cases.items()})
        print(await kairos(laptop, "open"))
        shop = rows["shop"]
        assert (shop["nodes"], shop["images"], shop["claims"]) == ([master.name], [BUSYBOX], ["default/shop"])

        down = {name for name, (_, state, _) in cases.items() if state == "down"}
        status = await until_down(worker.machine, lambda names: names == down)
        assert status["verdict"]["verdict"] == "ok"
        print(await kairos(worker.machine, "status"))
        doctor = (await laptop.run("kairos", "doctor", check=False)).stdout
        assert f"lost.kairos is down: {rows['lost']['reason']}" in " ".join(doctor.split())

        await kubectl.run("delete", "ingress", "external", *(down - {"lost", "pull"}))
        await until_down(laptop, lambda names: names == {"lost", "pull"})
        await check_dashboard(laptop, tmp_path)
        await kubectl.run("delete", "ingress", "api", "lost", "pull")
        await until_down(laptop, lambda names: not names)
        await check_rollout(cluster)
        await check_controller_and_node(cluster)


async def check_dashboard(laptop, directory):
    async with open_browser(laptop, directory) as operator:
        await operator.page.goto((await kairos(laptop, "dashboard", "--no-open")).strip())
        await operator.sees(r"^Down: .*pull\.kairos", "#down")
        await operator.sees("down.*the Service default/lost does not exist", "#app-rows tr[data-tone=wrong]")
        await operator.inspect_variants("broken-applications")
        await operator.sees("^(never|just now|.* ago)$", "#apps td.backup")
        await operator.page.locator("#apps").screenshot(path=operator.shots / "applications.png")
        async with operator.page.context.expect_page() as opened:
            await operator.page.get_by_role("link", name="http://shop.kairos").click()
        await (await opened.value).get_by_text("Hello").wait_for()


async def check_rollout(cluster):
    """A normal rollout is no outage, but a failed one degrades the application."""
    await cluster.kubectl.run("rollout", "restart", "deployment/shop")
    await cluster.kubectl.run("rollout", "status", "deployment/shop", timeout=TIMEOUT)
    assert "Down:" not in await kairos(cluster.laptop, "status")
    await cluster.kubectl.run("set", "image", "deployment/paths", "main=images.invalid/paths:2")
    await until_states(cluster.laptop, paths=("degraded", "1 pod is ready, but not pod .*ErrImageNeverPull"))


async def check_controller_and_node(cluster):
    scale = "scale", "-n", "kube-system", "deployment/traefik"
    await cluster.kubectl.run(*scale, "--replicas=0")
    await until_states(cluster.laptop, shop=("down", "the ingress controller has no ready pod: .*scaled to zero"))
    await cluster.kubectl.run(*scale, "--replicas=1")
    await until_states(cluster.laptop, shop=("ready", "^$"))

    [worker] = cluster.workers
    await worker.machine.power_off()
    await until_states(cluster.laptop, remote=("unknown", f"{worker.name} does not answer"))
    await until_states(cluster.laptop, remote=("down", f"its node {worker.name} is not ready"), shop=("ready", "^$"))
