"""The dashboard's actions and data over HTTP, on a cluster that `kairos deploy` has set up from a laptop."""

from __future__ import annotations

import asyncio
import base64
import json
import shlex
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from kairos_testing.kubernetes.distribution import OLDER, VERSION, fetch_older_kubernetes
from kairos_testing.kubernetes.kubectl import eventually

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(2400)]

TIMEOUT = 600.0

# Sends one request, and prints the response as it arrives: URL TOKEN [BODY]
CLIENT = """
import sys, urllib.error, urllib.request as web
url, token, *body = sys.argv[1:]
request = web.Request(url, body[0].encode() if body else None, {"Authorization": f"Bearer {token}"})
try:
    for line in web.build_opener(web.ProxyHandler({})).open(request):
        print(line.decode().strip(), flush=True)
except urllib.error.HTTPError as error:
    sys.exit(error.read().decode())
"""


class Page:
    """Sends the dashboard's requests from the laptop, as its ordinary user."""

    def __init__(self, site, link: str) -> None:
        self._site, (self._url, self._token) = site, link.split("#code=")

    async def sign_in(self) -> Page:
        self._token = (await self.ask("session", {}))["token"]
        return self

    def request(self, path: str, *body: object) -> str:
        return shlex.join(
            [sys.executable, "-c", CLIENT, f"{self._url}api/v1/{path}", self._token, *map(json.dumps, body)]
        )

    async def ask(self, path: str, *body: object) -> Any:
        return json.loads((await self._site.sh(self.request(path, *body))).stdout)

    async def stream(self, name: str, **body: object) -> tuple[dict[str, Any], str]:
        """Return the last event of an action, and its output."""
        text = (await self._site.sh(self.request(f"actions/{name}", body))).stdout
        events = [json.loads(line[6:]) for line in text.splitlines() if line.startswith("data: ")]
        return events[-1], "\n".join(line for event in events for line in event.get("lines", ()))

    async def run(self, name: str, /, **arguments: str) -> str:
        """Run an action as the page does, with its dry run first. Return the output."""
        end, output = {"exit": 0}, ""
        if (await self.ask("actions"))["actions"][name]["has_plan"]:
            end, output = await self.stream(name, arguments=arguments, dry_run=True)
        if end["exit"] == 0:
            end, output = await self.stream(name, arguments=arguments, plan=end.get("plan"))
        assert end["exit"] == 0, output
        return output

    async def machines(self) -> dict[str, Any]:
        return {each["name"]: each for each in await self.ask("machines") if each["kind"] == "node"}

    async def until_rollout_is(self, status: str) -> None:
        async def current() -> str:
            rollout = (await self.ask("rollouts"))["rollouts"][-1]
            assert rollout["status"] != "halted", rollout
            return rollout["status"]

        await until(current, status)


async def until(read: Callable[[], Awaitable[object]], expected: object) -> None:
    async with asyncio.timeout(TIMEOUT):
        while await read() != expected:  # noqa: ASYNC110
            await asyncio.sleep(1)


async def test_the_dashboard_administers_a_cluster_through_a_bridge_without_root(site):
    await site.deploy_cluster(real=False)
    page = await Page(site, await site.dashboard_link()).sign_in()
    assert (await page.ask("status"))["warnings"] == []
    assert "ready (worker)" in await page.run("add-machine", host="pi@10.0.0.13")
    machines = await page.machines()
    worker = next(each["peer"] for name, each in machines.items() if each["role"] == "worker" and name != "node-3")
    spare = machines["node-3"]["peer"]

    await page.run("backup")
    assert (await page.ask("backups"))["backups"]
    follower = await site.start(page.request("actions/logs", {"arguments": {"node": worker, "follow": "follow"}}))
    await until(lambda: asyncio.to_thread(lambda: "(following)" in follower.log.read_text()), True)
    await follower.kill()

    async def followers() -> str:
        return (await site.laptop.run("pgrep", "-u", "admin", "-f", "kairos_app.cli logs", check=False)).stdout

    await until(followers, "")

    await page.run("restart", node=worker)
    await page.until_rollout_is("complete")
    site.file("settings.yaml").write_text("p2p:\n  loglevel: debug\n")
    await site.sh("kairos apply settings.yaml --yes --no-wait")
    await page.run("pause-rollout")
    await page.until_rollout_is("paused")
    await page.run("abort-rollout")
    await page.until_rollout_is("aborted")
    await page.run("resume-rollout", kind="settings")
    await page.until_rollout_is("complete")
    await page.run("undo-rollout", kind="settings")
    await page.until_rollout_is("complete")

    async def role() -> str:
        return (await page.machines())["node-3"]["role"]

    await page.run("set-role", node=spare, role="none")
    await until(role, "none")
    assert "is removed" in await page.run("remove-machine", node=spare)
    end, output = await page.stream("revoke", arguments={"node": worker}, plan="not the plan that was shown")
    assert (end["exit"], "nothing was changed" in output) == (1, True)
    assert "is revoked" in await page.run("revoke", node=worker)

    await site.machines[2].run("/usr/local/bin/kairos", "join")

    async def visitors() -> list[str]:
        return [each["peer"] for each in (await page.ask("members"))["visitors"] if each["name"] == "node-3"]

    async def is_pending() -> bool:
        return bool(await visitors())

    await until(is_pending, True)
    assert "Admitted" in await page.run("admit", node=(await visitors())[0])
    await until(visitors, [])


async def test_the_dashboard_of_a_bridge_started_with_sudo_adds_and_removes_a_phone(site):
    await site.deploy_cluster(real=False, options="--bridge none")
    env = site.env | {"SUDO_UID": str(site.file("").stat().st_uid)}
    await site.laptop.start("kairos", "bridge", f"--config={site.home}/.config/kairos/kairos.yaml", env=env)
    await eventually(lambda: site.laptop.run("kairos", "vpn", "status"), TIMEOUT)
    page = await Page(site, (await site.laptop.run("kairos", "dashboard", env=env)).stdout.strip()).sign_in()

    async def peers(kind: str) -> list[str]:
        return [each["name"] for each in (await page.ask("networks/vpn"))["members"] if each["kind"] == kind]

    await until(lambda: peers("node"), ["node-1", "node-2"])
    via, key = (await page.machines())["node-1"]["peer"], base64.b64encode(b"k" * 32).decode()
    await page.run("add-guest", name="phone", key=key, allow="default nodes:22", via=via)
    await until(lambda: peers("guest"), ["phone"])
    await page.run("remove-guest", name="phone", via=via)
    await until(lambda: peers("guest"), [])


@pytest.mark.kubernetes
async def test_the_dashboard_shows_upgrades_and_changes_a_real_kubernetes(site):
    distribution = await asyncio.to_thread(fetch_older_kubernetes)
    await site.deploy_cluster(real=True, distribution=distribution)
    page = await Page(site, await site.dashboard_link()).sign_in()

    async def versions() -> set[str]:
        return {each["details"].get("kubernetes") for each in (await page.machines()).values()}

    await page.run("add-machine", host="pi@10.0.0.13")
    await until(versions, {f"v{OLDER}"})
    peers = {name: each["peer"] for name, each in (await page.machines()).items()}
    usage = (await page.ask(f"usage?peers={peers['node-3']}"))[peers["node-3"]]
    assert None not in usage.values(), usage
    assert usage["pods"] >= 1
    assert {each["type"]: each["status"] for each in usage["conditions"]}["Ready"] == "True"
    assert "kubelet" in await page.run("logs", node=peers["node-3"], source="engine", lines="200")
    assert "Backup " in await page.run("backup")
    await page.run("remove-machine", node=peers["node-3"])
    assert (await site.sh("kubectl get nodes -o name")).stdout.split() == ["node/node-1", "node/node-2"]

    programs = [str(distribution.prefix / "bin" / name) for name in ("kubeadm", "kubelet", "kubectl")]
    await site.laptop.run("install", "-D", "-t", f"{site.home}/release", *programs, timeout=TIMEOUT)
    await page.run("upgrade-kubernetes", **{"version": VERSION, "from": f"{site.home}/release"})
    await page.until_rollout_is("complete")
    await until(versions, {f"v{VERSION}"})
