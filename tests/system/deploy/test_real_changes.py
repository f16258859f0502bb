"""An administrator changes a cluster of a real k3s from a laptop, without root, and without SSH after `deploy`."""

import asyncio
import json
import time
from functools import partial

import pytest
import yaml

from kairos_testing.kubernetes.kubectl import Kubectl, eventually
from kairos_testing.kubernetes.selection import selected_distribution
from kairos_testing.lab import LabError
from kairos_testing.ssh_site import TIMEOUT
from tests.system.client.client import Client, add_image
from tests.system.deploy.effects_of_changes import check_late_encryption, check_new_backend
from tests.system.deploy.oidc_provider import ISSUER, OidcProvider
from tests.system.deploy.test_real_databases import kubectl, until_nodes
from tests.system.deploy.test_tutorial import diagnosis_on_failure, provide_downloads

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(5400),
]

POLICY = "/etc/rancher/k3s/audit.yaml"
LOGINS = "/etc/rancher/k3s/authentication.yaml"
MANIFEST = "/var/lib/rancher/k3s/server/manifests/developers.yaml"
AUDIT_LOG = "/var/log/k3s-audit.log"
USER = "alice@example.com"

RULES = f"""\
apiVersion: audit.k8s.io/v1
kind: Policy
rules:
  - {{level: Metadata, users: [{USER}]}}
"""
DEVELOPERS = """\
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: developers}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: "oidc:developers"}]
"""
CHANGE = f"""\
p2p:
  files:
    - {{path: {POLICY}, source: audit.yaml}}
    - {{path: {LOGINS}, source: authentication.yaml}}
    - {{path: {MANIFEST}, source: developers.yaml}}
k3s:
  args:
    - --kube-apiserver-arg=audit-policy-file={POLICY}
    - --kube-apiserver-arg=audit-log-path={AUDIT_LOG}
    - --kube-apiserver-arg=authentication-config={LOGINS}
"""


def authentication(provider):
    issuer = {"url": ISSUER, "audiences": ["kubernetes"], "certificateAuthority": provider.ca.pem}
    claims = {"username": {"claim": "email", "prefix": ""}, "groups": {"claim": "groups", "prefix": "oidc:"}}
    head = {"apiVersion": "apiserver.config.k8s.io/v1beta1", "kind": "AuthenticationConfiguration"}
    return yaml.safe_dump(
        {**head, "anonymous": {"enabled": False}, "jwt": [{"issuer": issuer, "claimMappings": claims}]}
    )


async def operate(site, client, command, code=0):
    """Run a command on the laptop while the client uses the cluster, and return its output."""

    async def run():
        done = await site.sh(command, check=False)
        output = f"$ {command}\n{done.stderr}{done.stdout}"
        assert done.code == code, output
        return output

    return await client.during(run)


async def check_files_work(site, masters, token):
    """Each master takes the login, grants what the manifest allows, and writes that into its audit log."""

    async def ask(master):
        name = f"serviceaccounts?limit={time.time_ns() % 10**9 + 1}"  # tells this request from earlier ones
        url = f"https://127.0.0.1:6443/api/v1/namespaces/default/{name}"
        curl = ("curl", "--silent", "--fail-with-body", "--cacert", "/var/lib/rancher/k3s/server/tls/server-ca.crt")
        await master.run(*curl, "--header", f"Authorization: Bearer {token}", url)
        events = map(json.loads, (await master.run("grep", "-F", name, AUDIT_LOG)).stdout.splitlines())
        assert {each["user"]["username"] for each in events} == {USER}

    for master in masters:
        await eventually(partial(ask, master), 120)
        assert master.path(MANIFEST).read_text() == DEVELOPERS
    assert USER in await kubectl(site, "--user=alice auth whoami")


async def started_at(machine):
    return (await machine.run("systemctl", "show", "--value", "--property=ExecMainStartTimestamp", "k3s")).stdout


async def replace_master(site, client, old, new):
    async def is_offline():
        machines = json.loads((await site.sh("kairos status --json", check=False)).stdout or "{}").get("machines", ())
        if not any(each["name"] == old.name and not each["alive"] for each in machines):
            raise LabError(f"{old.name} is not shown as offline")

    async def stays_possible():
        """Another master's k3s exits if it loses its lease in etcd's election. Kairos then refuses, as it must."""
        for _ in range(10):
            await site.sh(f"kairos node replace {old.name} --with {new.name} --dry-run")
            await asyncio.sleep(2)

    await old.power_off()
    client.nodes.remove(old)
    await eventually(is_offline, 120)
    await eventually(stays_possible, 180)
    await operate(site, client, f"kairos node replace {old.name} --with {new.name} --yes")

    async def has_three_masters():
        listed = await kubectl(site, "get nodes --no-headers")
        if [(row.split()[1], "control-plane" in row) for row in listed.splitlines()] != [("Ready", True)] * 3:
            raise LabError(listed)

    await eventually(has_three_masters, TIMEOUT)


async def apply_a_wrong_file(site, client, masters):
    before = [await started_at(each) for each in masters]
    site.file("audit.yaml").write_text(RULES.replace("Metadata", "Everything"))

    text = await operate(site, client, "kairos apply change.yaml --role master --yes", code=1)

    assert "halted" in text
    restarted = [each.name for each, start in zip(masters, before, strict=True) if await started_at(each) != start]
    assert len(restarted) == 1, restarted
    assert [each.path(POLICY).read_text() for each in masters] == [RULES] * len(masters)
    site.file("audit.yaml").write_text(RULES)


async def apply_another_flag(site, client, change, flag):
    change["k3s"]["args"].append(flag)
    site.file("change.yaml").write_text(yaml.safe_dump(change))
    return await operate(site, client, "kairos apply change.yaml --role master --yes")


async def test_files_outlive_growth_a_replaced_master_and_a_wrong_file(site):
    distribution = await asyncio.to_thread(selected_distribution)
    if distribution.engine != "k3s":
        pytest.skip("not run: the flags and paths are those of k3s")
    site.timeout = 1200
    for number in (1, 2, 3, 4):
        await site.add(f"pi-{number}")
    await provide_downloads(distribution, site)
    provider = OidcProvider()
    await provider.start(site.laptop, site.machines)
    token = provider.id_token("alice", "developers")
    local = {"audit": RULES, "authentication": authentication(provider), "developers": DEVELOPERS, "change": CHANGE}
    for name, text in local.items():
        site.file(f"{name}.yaml").write_text(text)

    async with diagnosis_on_failure(site):
        await site.sh("kairos deploy --masters 1 pi-1 pi-2 pi-3 pi-4")
        for machine in site.machines:
            await machine.run("systemctl", "disable", "--now", "sshd")
        [first], workers = await until_nodes(site, masters=1, workers=3)
        on_master = Kubectl(first, distribution.admin_kubeconfig)
        await add_image(distribution, workers[2])  # it replaces the master, so it serves no page and no database
        client = await Client.start(distribution, on_master, site.laptop, [first, *workers[:2]])
        await site.sh(f"kubectl config set-credentials alice --token={token}")

        await operate(site, client, "kairos apply change.yaml --role master --yes")
        await check_files_work(site, [first], token)
        assert not any(each.path(LOGINS).exists() for each in workers)

        await operate(site, client, f"kairos cluster grow --masters 3 {workers[0].name} {workers[1].name} --yes")
        masters, [spare] = await until_nodes(site, masters=3, workers=1)
        await check_files_work(site, masters, token)

        await replace_master(site, client, first, spare)
        masters = workers
        await check_files_work(site, masters, token)

        await apply_a_wrong_file(site, client, masters)
        await check_files_work(site, masters, token)

        add_flag = partial(apply_another_flag, site, client, yaml.safe_load(CHANGE))
        await check_late_encryption(add_flag, masters)
        await check_new_backend(add_flag, masters)
