"""A real Prometheus scrapes real agents from another machine, with the output of `kairos metrics`."""

import asyncio
import json
import re
import signal
import subprocess

import pytest

from kairos_testing.agents import CONFIG, Network, install_engine, launch, until
from kairos_testing.fleets import LabFleet
from kairos_testing.lab import Lab, Machine
from kairos_testing.volumes import add_fake_volume

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

FAST = "global: {scrape_interval: 3s, evaluation_interval: 1s}\n"
CURL = ("curl", "--silent", "--noproxy", "*")


async def wait_for_labels(machine: Machine, query: str, label: str, expected: set[str]) -> None:
    """Wait until the results of a Prometheus query have exactly the expected values of a label."""
    found, deadline = None, asyncio.get_running_loop().time() + 240
    while found != expected:
        assert asyncio.get_running_loop().time() < deadline, f"{query} returned {found}, expected {expected}"
        await asyncio.sleep(1)
        url = "http://127.0.0.1:9090/api/v1/query"
        answer = await machine.run(*CURL, "--fail", "--data-urlencode", f"query={query}", url, check=False)
        if answer.code == 0:
            found = {each["metric"][label] for each in json.loads(answer.stdout)["data"]["result"]}


@pytest.mark.thorough
@pytest.mark.parametrize("state", ["pending", pytest.param("firing", marks=pytest.mark.thorough)])
async def test_prometheus_scrapes_through_the_vpn_and_raises_an_alert_for_a_dead_machine(lab: Lab, state: str) -> None:
    fleet = await LabFleet.create(lab)
    master, worker = await fleet.add("master", vpn={"firewall": True}), await fleet.add("worker")
    await asyncio.gather(master.start(), worker.start())
    await fleet.wait_until_ready()
    assert "Set p2p.metrics.enable to true" in await fleet.kairos("metrics", "config", code=1)
    await fleet.apply("p2p: {metrics: {enable: true}}")
    master.machine.path("/var/lib/nas").mkdir()
    await fleet.kairos("backup", "mirror", "/var/lib/nas", "--node", "master", "--config", CONFIG, "--yes")

    await add_fake_volume(master.machine, "db", "worker", "", local=None, csi={"driver": "example.org"})
    laptop, rules = fleet.laptop.machine, await fleet.kairos("metrics", "rules")
    laptop.path("/run/prometheus.yml").write_text(FAST + await fleet.kairos("metrics", "config"))
    laptop.path("/run/kairos-alerts.yml").write_text(rules)
    options = ("--config.file=/run/prometheus.yml", "--storage.tsdb.path=/run/prometheus-data")
    await laptop.start("prometheus", *options, "--web.listen-address=127.0.0.1:9090", log="prometheus")
    await wait_for_labels(laptop, "up == 1", "instance", {"master", "worker"})
    used = set(re.findall(r"kairos_(?!etcd_)\w+", rules))  # this cluster has no etcd: see test_etcd_space.py
    await wait_for_labels(laptop, f'{{__name__=~"{"|".join(used)}"}}', "__name__", used)
    await wait_for_labels(laptop, "ALERTS", "alertname", {"KairosVolumeBackupProblem"})
    await wait_for_labels(laptop, "ALERTS", "claim", {"default/db"})

    if state == "firing":  # only the thorough run has time for a second rollout
        await fleet.apply("p2p: {transport: {listen: [192.0.2.1]}}", "--node", "worker", code=1)
        await wait_for_labels(laptop, 'ALERTS{alertname="KairosRolloutHalted"}', "job", {"kairos"})

    await worker.machine.power_off()
    await wait_for_labels(
        laptop, f'ALERTS{{alertname="KairosMachineDown",alertstate="{state}"}}', "machine", {"worker"}
    )


@pytest.mark.smoke("monitoring")
@pytest.mark.parametrize(
    "settings",
    [{"metrics": {"enable": True, "address": "0.0.0.0"}}, {"metrics": {"enable": True}, "vpn": {"create": False}}],
    ids=["all addresses", "no VPN"],
)
async def test_the_metrics_token_still_works_from_the_lan_after_an_agent_restart(lab: Lab, settings: dict) -> None:
    install_engine(lab)
    node, monitor = await lab.add("node-1"), await lab.add("monitor")
    agents = await launch([node], Network.new(1), **settings)
    await until(agents, lambda seen: seen[0]["me"]["engine"] == "ready", 120, "a cluster of one")
    [job] = json.loads((await node.run("kairos", "metrics", "config", "--json")).stdout)["scrape_configs"]
    await agents[0].stop(signal.SIGTERM)
    await agents[0].start()
    await until(agents, lambda seen: {"backup", "certs"} <= seen[0]["facts"].keys(), 120, "the restarted agent")
    url = f"http://{job['static_configs'][0]['targets'][0]}/metrics"
    text = (await monitor.run(*CURL, "--fail", "--oauth2-bearer", job["authorization"]["credentials"], url)).stdout
    assert 'kairos_machine_state{machine="node-1"' in text
    check = ["promtool", "check", "metrics"]
    done = await asyncio.to_thread(subprocess.run, check, input=text, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")
