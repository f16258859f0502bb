"""On real Kubernetes, the user of one namespace can neither take another's host nor stop its certificates."""

import json

import pytest

from kairos_testing.kubernetes import Kubectl
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.real_cluster import TIMEOUT, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1200)]


def in_team(name, *hosts):
    item = ingress_object(name, "")
    item["metadata"]["namespace"] = "team"
    item["spec"]["rules"] = [item["spec"]["rules"][0] | {"host": host} for host in hosts]
    return item


async def until_printed(laptop, text, *command):
    async def check():
        done = await laptop.run("kairos", *command, check=False, timeout=TIMEOUT)
        if text not in " ".join(done.stdout.split()):
            raise LabError(done.stdout)

    await eventually(check, 180)


async def until_refused(kubectl, item, host):
    """The API server learns of a new policy, and of a change of its parameter, within seconds."""
    kubectl.machine.path("/run/ingress.json").write_text(json.dumps(item))

    async def check():
        words = ("apply", "--server-side", "--dry-run=server", "--filename=/run/ingress.json")
        done = await kubectl.machine.run("kubectl", f"--kubeconfig={kubectl.kubeconfig}", *words, check=False)
        if f"another namespace has the host {host}" not in done.stderr:
            raise LabError(done.stdout + done.stderr)

    await eventually(check, 60)


async def test_a_colleague_cannot_take_a_host_and_a_quota_stops_only_its_namespace(forks):
    async with cluster_of(forks, 1, elects=False) as cluster:
        admin = cluster.kubectl
        laptop = cluster.laptop
        await admin.run("create", "namespace", "team")
        access = await kairos(laptop, "get-kubeconfig", "--user", "alice", "--role", "edit", "--namespace", "team")
        colleague = Kubectl.with_kubeconfig(laptop, access)
        await kairos(laptop, "https", "enable")
        await colleague.apply(in_team("blog", "blog.kairos"))
        await admin.apply(ingress_object("shop", "www.shop.kairos"), ingress_object("previews", "*.preview.kairos"))
        await until_printed(laptop, "https://www.shop.kairos", "open")
        many = [f"app-{number}.kairos" for number in range(1000)]
        for host in ("www.shop.kairos", "*.shop.kairos", "a.preview.kairos"):
            await until_refused(colleague, in_team("blog", *many, host), host)

        await admin.apply(in_team("shared", "www.shop.kairos"))
        await colleague.apply(
            in_team("shared", "www.shop.kairos")
            | {"metadata": {"namespace": "team", "name": "shared", "labels": {"a": "b"}}}
        )
        await until_printed(laptop, "the namespace default has www.shop.kairos", "doctor")
        await colleague.run("delete", "ingress", "--namespace=team", "shared")

        await admin.run("create", "quota", "full", "--namespace=team", "--hard=secrets=1")
        await colleague.apply(in_team("wiki", "wiki.kairos"))
        await admin.apply(ingress_object("mail", "mail.kairos"))
        await until_printed(laptop, "https://mail.kairos", "open")
        await until_printed(laptop, "exceeded quota", "doctor")
        await admin.run("delete", "quota", "full", "--namespace=team")
        await until_printed(laptop, "https://wiki.kairos", "open")

        await admin.run("delete", "ingress", "shop")
        await eventually(lambda: colleague.apply(in_team("shop", "www.shop.kairos")), 60)
        await eventually(lambda: admin.get("ingress", "--namespace=team", "shop-kairos-tls"), 60)
        own = await admin.get("ingress", "--namespace=team", "shop-kairos-tls", "--show-managed-fields")
        assert [each["manager"] for each in own["metadata"]["managedFields"]] == ["kairos-apps"]
