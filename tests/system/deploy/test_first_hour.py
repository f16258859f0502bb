"""`kairos deploy` names what is wrong with a machine, and its advice works."""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
import sys
import time

import pytest

from kairos_testing.lab import Machine
from kairos_testing.lab.sshd import add_user, start_sshd
from tests.system.deploy.test_deploy import ON_A_TERMINAL, lines_by_host, snapshot
from tests.system.host_firewalls import FIREWALLD, UFW, install_firewalls

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1500)]

DOWN = "ssh://127.0.0.1:9"
"""A host that ends a deployment after the first checks."""

SUDO_RS = """#!/bin/sh
case " $* " in *" -n "*) echo "sudo: interactive authentication is required" >&2; exit 1 ;; esac
exec /usr/bin/sudo "$@"
"""


async def sh(machine: Machine, script: str) -> None:
    await machine.run("sh", "-ec", script, timeout=200)


async def problems(site, hosts: str) -> dict[str, str]:
    began = time.monotonic()
    result = await site.sh(f"kairos deploy {hosts}", check=False)
    print(f"after {time.monotonic() - began:.0f} s: {result.stderr}")
    assert result.code == 1, result.stdout
    return lines_by_host(result.stderr)


async def test_unusual_machines_pass_the_first_checks_at_once_or_after_the_advice(site):
    noisy, tty, mounts = [await site.add(name) for name in ("noisy", "tty", "mounts")]
    noisy.path("/var/lib/home/pi/.bashrc").write_text(r"printf '\033]0;title\007'")
    await sh(noisy, "sed -i '/^pi:/s#/bin/sh#/bin/bash#' /etc/passwd")
    await site.sh(f"ssh -o StrictHostKeyChecking=accept-new pi@{noisy.ipv6} true")
    await sh(tty, r"mkdir -p /etc/sudoers.d; printf 'Defaults requiretty\n@includedir /etc/sudoers.d\n' >>/etc/sudoers")
    await sh(mounts, "mount -o remount,bind,noexec /opt; mount -o remount,bind,ro /usr/local/bin")
    hosts = f"'ssh://pi@[{noisy.ipv6}]:22' tty mounts {DOWN}"

    found = await problems(site, hosts)

    assert found.keys() == {"tty", "mounts", DOWN}
    assert "requiretty" in found["tty"]
    await site.sh(found["tty"].partition("for this user: ")[2].replace("ssh -t", "ssh -tt"))  # as on a terminal
    assert "/opt is mounted noexec" in found["mounts"]
    for problem in found["mounts"].split(" Also, "):
        await sh(mounts, problem.partition("as root: ")[2])
    assert (await problems(site, hosts)).keys() == {DOWN}


async def test_a_mistyped_password_is_asked_for_again_whatever_sudo_says(site):
    node = await site.add("node", sudo="ALL")
    node.path("/usr/local/bin/sudo").write_text(SUDO_RS)
    await sh(node, "chmod 755 /usr/local/bin/sudo; echo pi:sesame | chpasswd")
    dialog = ["sudo password on node", "seasme", "sudo password on node", "sesame"]
    # The second prompt must be a new one.
    terminal = ON_A_TERMINAL.replace("del dialog[:2]", "del dialog[:2]; seen = b''")
    command = [sys.executable, "-c", terminal, *dialog, "--", "kairos", "deploy", "node", DOWN]
    result = await site.sh(shlex.join(command), check=False)
    assert result.stdout.count("sudo refused") == 1
    assert lines_by_host(result.stdout).keys() == {DOWN}


async def test_firewalls_are_found_before_anything_changes_and_can_be_opened(site):
    one, two = await site.add("one"), await site.add("two")
    site.publish_fake_k3s()
    with_bus = FIREWALLD.replace(
        "dbus-daemon --system --fork", "[ -S /run/dbus/system_bus_socket ] || dbus-daemon --system --fork"
    )
    for machine, script in ((one, f"{UFW}ufw allow 22/tcp"), (two, with_bus)):
        await install_firewalls(machine)
        await sh(machine, script)
    before = [await snapshot(one), await snapshot(two)]

    found = await problems(site, "one two")

    assert (found["one"].split()[:2], found["two"].split()[:2]) == (["ufw", "blocks"], ["firewalld", "blocks"])
    assert [await snapshot(one), await snapshot(two)] == before
    await sh(one, found["one"].partition("as root: ")[2])
    result = await site.sh("kairos deploy one two --open-firewall")
    assert re.findall(r"^(\w+) +opening the firewall", result.stdout, re.MULTILINE) == ["two"]


async def test_a_current_k3s_is_refused_only_on_cgroup_v1_and_the_advised_version_works(site):
    node, options = await site.add("node"), ""
    older = site.publish_fake_k3s()
    older.with_name("v1.34").write_text(older.name)
    site.publish_fake_k3s("v1.36.4+k3s1")
    if not node.path("/sys/fs/cgroup/cgroup.controllers").exists():  # the lab's machines have the host's cgroups
        problem = (await problems(site, "node"))["node"]
        assert "does not run on a machine with cgroup v1" in problem
        options = re.search(r"add (--k3s-version [\w.]+)", problem)[1]
    assert "node  ready (master)" in (await site.sh(f"kairos deploy node {options}")).stdout


async def test_the_advised_doctor_command_runs_although_sudo_has_its_own_path(site):
    node = await site.add("node")
    site.publish_fake_k3s(first='[ "$1" != server ] || exec sleep 600')
    await sh(node, "echo 'Defaults secure_path=/sbin:/bin:/usr/sbin:/usr/bin' >>/etc/sudoers")
    said = (await site.sh("kairos deploy node --timeout 1", check=False)).stderr
    assert "configuration" in (await site.sh(re.search(r"ssh .*doctor.*", said)[0], check=False)).stdout


async def test_a_purged_machine_gets_a_new_cluster_although_the_old_bridge_runs(site):
    await site.add("node")
    site.publish_fake_k3s()
    await site.sh("kairos deploy node")
    await site.sh("ssh node sudo kairos uninstall --purge --yes; rm .kube/config")  # the fake kubectl knows one cluster
    result = await site.sh("kairos deploy node")
    assert "a new, empty cluster forms" in result.stdout
    assert "node  ready (master)" in result.stdout


async def test_a_reinstalled_master_is_named_and_the_advised_restore_works(site):
    await site.deploy_cluster(real=False)
    await site.sh("kairos backup create")
    name = re.search(r"^(\S+) +ready \(master", (await site.sh("kairos deploy node-1 node-2")).stdout, re.MULTILINE)[1]
    master = next(each for each in site.machines if each.name == name)
    await master.power_off()
    for part in ("disk", "overlays"):
        await asyncio.to_thread(shutil.rmtree, master.directory / part)
    master.machine_id = "ab" * 16
    await master.power_on()
    await sh(master, "rm -rf /opt/kairos /usr/local/bin/kairos /usr/local/bin/k3s")  # in the overlay
    await add_user(master, "pi", 4242, site.file(".ssh/id_ed25519.pub").read_text())
    master.path("/etc/sudoers").write_text("pi ALL=(ALL) NOPASSWD: ALL\n")
    await site.sh(f"ssh-keygen -R {master.ipv4}")
    host_key = await start_sshd(master)
    with site.file(".ssh/known_hosts").open("a") as known_hosts:
        known_hosts.write(host_key)

    problem = (await problems(site, "node-1 node-2"))[name]

    assert "was reinstalled" in problem
    restored = await site.sh(f"{re.search('`(.*? restore.*?)`', problem)[1]} --yes")
    assert f"The cluster is restored on {name}" in restored.stdout
    assert f"{name}  ready (master)" in (await site.sh("kairos deploy node-1 node-2")).stdout
