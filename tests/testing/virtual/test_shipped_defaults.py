"""Lets the times run out that other tests shorten. testing/shipped-defaults.md has the whole list."""

import asyncio
import json
import re
import socket
import time
from pathlib import Path

import pytest

from kairos_testing.agents import SOCKET, Network, install_engine, launch, until
from kairos_testing.fleets import LabFleet
from kairos_testing.images import oci_archive

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(1500)]

MINUTE = 60
NO_VPN = {"create": False}


def test_the_tests_that_the_list_names_exist():
    root = Path(__file__).parents[3]
    page = (root / "testing/shipped-defaults.md").read_text()
    named = re.findall(r"`((?:tests|plugins)/[^`:]+)(?:::(\w+))?`", page)
    assert named
    for path, function in named:
        assert (root / path).exists()
        assert not function or f"def {function}(" in (root / path).read_text(), function


async def form_fleet(lab, *names, **p2p):
    """Return a cluster whose master has the first name."""
    fleet = await LabFleet.create(lab)
    for name in names:
        agent = await fleet.add(name, vpn=NO_VPN, **p2p)
        await agent.start()
    await fleet.wait_until_ready()
    return fleet


def are_ready(seen):
    return all(each["me"]["engine"] == "ready" for each in seen)


async def lose_one_of_three_masters(lab):
    install_engine(lab)
    agents = await launch([await lab.add(f"node-{number}") for number in range(4)], Network.new(4, 2), vpn=NO_VPN)
    roles = [each["me"]["role"] for each in await until(agents, are_ready, 120, "a cluster")]
    worker = agents[roles.index("worker")]
    await agents[roles.index("master/clusterinit")].machine.power_off()
    await asyncio.sleep(5 * MINUTE - 10)
    assert (await worker.status())["me"]["role"] == "worker"
    await until([worker], lambda seen: seen[0]["me"]["role"] == "master/ha" and are_ready(seen), 90, "a new master")


def test_a_worker_replaces_a_lost_master_after_five_minutes(runner):
    runner.run(lose_one_of_three_masters)


async def start_without_a_node_count(lab):
    install_engine(lab)
    machines = [await lab.add("node-1"), await lab.add("node-2")]
    network = Network(None, token=(await machines[0].run("kairos", "generate-token")).stdout.strip())
    [first] = await launch(machines[:1], network, vpn=NO_VPN)
    await asyncio.sleep(2 * MINUTE)
    assert not (await first.status())["cluster_id"]
    [second] = await launch(machines[1:], network, vpn=NO_VPN)
    return sorted(each["me"]["role"] for each in await until([first, second], are_ready, 120, "a cluster"))


def test_without_a_node_count_a_cluster_starts_with_its_second_machine(runner):
    assert runner.run(start_without_a_node_count).result == ["master", "worker"]


async def push_images(lab):
    async def push(name, content):
        fleet.laptop.machine.path("/run/image.tar").write_bytes(oci_archive(name, [{"/app": content}]))
        return await fleet.kairos("image", "push", "--from=file", "--no-update", "/run/image.tar")

    fleet = await form_fleet(lab, "master")
    for content in (b"first", b"second", b"third"):  # a tag always keeps its last two images
        assert "Removed" not in await push("shop:1", content)
    await lab.pass_time(8 * MINUTE, jump=4 * MINUTE)
    assert "Removed" not in await push("blog:1", b"early")
    await lab.pass_time(2 * MINUTE, jump=2 * MINUTE)
    return await push("blog:2", b"late")


def test_a_push_removes_an_unused_image_only_after_ten_minutes(runner):
    assert runner.run(push_images).result.count("Removed the earlier image shop:1") == 1


async def lose_a_worker_in_its_turn(lab):
    fleet = await form_fleet(lab, "master", "worker")
    worker = fleet.nodes[1]
    laptop = fleet.laptop.machine
    command = await laptop.start("kairos", "restart", "worker", "--engine", "--yes", env=fleet.environment)
    await until([worker], lambda _: "worker: restarting" in command.last_lines(), 30, "the worker's turn")
    await worker.machine.power_off()
    await lab.pass_time(33 * MINUTE, jump=3 * MINUTE)
    assert command.is_running, command.last_lines()
    assert await command.wait(3 * MINUTE) == 1
    return command.last_lines()


def test_a_rollout_halts_after_35_minutes_without_its_worker_and_the_command_waits_that_long(runner):
    assert "worker: no result after 35 min" in runner.run(lose_a_worker_in_its_turn).result


async def stall_the_api(lab):
    def send_half_a_request():
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(SOCKET)
            connection.sendall(b"GET /api/v1/status HTTP/1.1\r\n")
            connection.settimeout(MINUTE)
            began = time.monotonic()
            assert connection.recv(1) == b""
            return time.monotonic() - began

    [agent] = await launch([await lab.add("node")], Network.new(1), vpn=NO_VPN, role="none")
    await until([agent], bool, MINUTE, "an answer")
    return await agent.machine.call(send_half_a_request)


def test_the_api_drops_an_unfinished_request_after_15_seconds(runner):
    assert runner.run(stall_the_api).result == pytest.approx(15, abs=1)


async def run_a_clone(lab):
    def is_reported(seen):
        return "have the same identity" in str(seen[0]["warnings"])

    network = Network.new(3)
    original, _ = await launch([await lab.add("original"), await lab.add("other")], network, vpn=NO_VPN, role="none")
    await until([original], bool, MINUTE, "an answer")
    clone = await lab.add("clone")
    identity = "/var/lib/kairos/identity"
    clone.path(identity).touch(0o600)
    clone.path(identity).write_bytes(original.machine.path(identity).read_bytes())
    await launch([clone], network, vpn=NO_VPN, role="none")
    await until([original], is_reported, MINUTE, "the warning")
    for _ in range(40):
        await asyncio.sleep(3)
        assert is_reported([await original.status()])
    await clone.power_off()
    await until([original], lambda seen: not is_reported(seen), MINUTE, "the end of the warning")


def test_a_clone_is_reported_without_a_gap_until_it_is_switched_off(runner):
    runner.run(run_a_clone)


async def fill_the_disk_before_a_backup(lab):
    async def count_backups():
        return len(json.loads(await fleet.kairos("backup", "list", "--json")))

    fleet = await form_fleet(lab, "master")
    disk = fleet.nodes[0].machine.file_system("/var/lib/kairos")
    await asyncio.sleep(MINUTE)
    await lab.pass_time(55 * MINUTE, jump=55 * MINUTE)
    counts = [await count_backups()]
    await disk.fill()
    await lab.pass_time(5 * MINUTE, jump=5 * MINUTE)
    await asyncio.sleep(10)
    await disk.free()
    counts.append(await count_backups())
    await asyncio.sleep(MINUTE + 10)
    return [*counts, await count_backups()]


def test_an_hourly_backup_that_fails_is_repeated_after_a_minute(runner):
    assert runner.run(fill_the_disk_before_a_backup).result == [1, 1, 2]


async def install_k3s_late(lab):
    agents = await launch([await lab.add("node")], Network.new(1), vpn=NO_VPN)
    await until(agents, lambda seen: seen[0]["me"]["engine"] == "failed", MINUTE, "the failure")
    install_engine(lab)
    began = time.monotonic()
    await until(agents, are_ready, MINUTE, "a cluster")
    return time.monotonic() - began


def test_an_engine_that_has_failed_is_tried_again_after_ten_seconds(runner):
    assert 9 < runner.run(install_k3s_late).result < 20


async def repair_a_mirror(lab):
    def is_reported(seen):
        return "cannot mirror the backups" in str(seen[0])

    fleet = await form_fleet(lab, "master", backup={"mirror": "/root/nas"})
    mirror = fleet.nodes[0].machine.path("/root/nas")
    mirror.touch()
    await until(fleet.nodes, is_reported, MINUTE, "the warning")
    mirror.unlink()
    mirror.mkdir()
    began = time.monotonic()
    await until(fleet.nodes, lambda seen: not is_reported(seen), 2 * MINUTE, "the end of the warning")
    assert any(mirror.iterdir())
    return time.monotonic() - began


def test_a_repaired_mirror_gets_the_backup_after_a_minute(runner):
    assert runner.run(repair_a_mirror).result == pytest.approx(MINUTE, abs=10)
