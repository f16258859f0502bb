"""`kairos deploy` with real sshd, sudo and systemd, from a laptop without root."""

from __future__ import annotations

import asyncio
import hashlib
import re
import shlex
import signal
import sys
from pathlib import Path

import pytest
import yaml

from kairos_testing.agents import Network
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.selection import selected_distribution
from kairos_testing.lab import Machine
from kairos_testing.lab.sshd import start_sshd
from tests.samples import require_sample
from tests.system.restic_release import publish_restic

pytestmark = [pytest.mark.system, pytest.mark.timeout(1500)]

ROOT = Path(__file__).parents[3]
TIMEOUT = 600.0
CONFIG = ".config/kairos/kairos.yaml"
DROP_HIGH_PORTS = """
    add table inet wall; add chain inet wall out { type filter hook output priority 0; }
    add rule inet wall out oif != lo tcp flags == syn tcp dport 32768-60999 drop
"""

# Types each answer when its prompt appears on a terminal: PROMPT ANSWER... -- COMMAND...
ON_A_TERMINAL = """
import os, pty, sys
at = sys.argv.index("--")
dialog, seen = sys.argv[1:at], b""
def read(terminal):
    global seen
    data = os.read(terminal, 4096)
    seen += data
    if dialog and dialog[0].encode() in seen:
        os.write(terminal, dialog[1].encode() + b"\\n")
        del dialog[:2]
    return data
sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[at + 1 :], read)))
"""


async def snapshot(machine: Machine) -> str:
    """Return the files that a deployment may write, with their change times, and the agent's process id."""
    places = "/opt/kairos /etc/kairos /usr/local/bin /etc/systemd/system"
    script = f"find {places} -maxdepth 2 ! -type d -printf '%p %C@\\n' | sort; systemctl show -p MainPID kairos"
    return (await machine.run("sh", "-c", f"{script}; ls -d /opt/kairos", check=False)).stdout


def readme_commands() -> list[str]:
    section = (ROOT / "README.md").read_text().partition("\n### Over SSH")[2].partition("\n##")[0]
    return [line for block in re.findall(r"```sh\n(.*?)```", section, re.DOTALL) for line in block.splitlines()]


def lines_by_host(text: str) -> dict[str, str]:
    return dict(re.findall(r"^  (\S+): (.*)$", text, re.MULTILINE))


async def hide_python(machine: Machine) -> None:
    script = """
        for file in /usr/bin/python* /usr/local/bin/python* "$@"; do
            if [ -f "$file" ]; then mount --bind /dev/null "$(readlink -f "$file")"; fi
        done
        for directory in /usr/lib/python3*; do [ ! -d "$directory" ] || mount -t tmpfs tmpfs "$directory"; done
    """
    await machine.run("sh", "-ec", script, "-", sys.executable)
    assert (await machine.run("sh", "-c", f"{sys.executable} -V || /usr/bin/python3 -V", check=False)).code


@pytest.mark.kubernetes
async def test_the_readme_commands_set_up_real_kubernetes_on_machines_without_python(site):
    distribution = await asyncio.to_thread(fetch_kubernetes)

    async def prepare(machine: Machine) -> None:
        await distribution.install(machine)
        machine.path("/etc/kairos/lab.yaml").write_text(yaml.safe_dump({"kubeadm": distribution.settings()}))
        await hide_python(machine)

    async def ready_nodes() -> list[str]:
        return re.findall(r"^(\S+) +Ready ", (await site.sh("kubectl get nodes")).stdout, re.MULTILINE)

    machines = [await site.add(f"node-{number}") for number in (1, 2, 3)]
    await asyncio.gather(*map(prepare, machines))
    await site.laptop.run("install", "-m755", str(distribution.kubectl), f"{site.home}/bin/kubectl")
    site.env["KAIROS_ENGINE"] = "kubeadm"
    commands = readme_commands()
    assert len(commands) <= 3
    script = "\n".join(["set -e", *commands])

    first = await site.sh(script)
    require_sample("docs/how-to/deploy.md", first.stdout + first.stderr, in_any_order=True)
    assert await ready_nodes() == ["node-1", "node-2", "node-3"]
    direct = await site.sh(
        f"kubectl --server https://{machines[0].ipv4}:6443 --request-timeout 1s version", check=False
    )
    assert direct.code, "the firewall closes the API on the LAN"

    async def state() -> list[object]:
        files = [site.file(name).stat().st_mtime_ns for name in (CONFIG, ".kube/config")]
        return [*await asyncio.gather(*map(snapshot, machines)), *files]

    before = await state()
    assert (await site.sh(script)).stdout.count("already installed\n") == 3
    assert await state() == before

    await prepare(await site.add("node-4"))
    await site.sh(f"{ROOT}/run deploy pi@10.0.0.14")
    assert await ready_nodes() == ["node-1", "node-2", "node-3", "node-4"]
    assert await state() == before


@pytest.mark.smoke("deploy")
@pytest.mark.remedy("kairos deploy")
async def test_one_command_turns_a_blank_machine_into_a_cluster(site):
    machine = await site.add("node")
    site.publish_fake_k3s()
    assert "-> kairos deploy USER@HOST" in (await site.sh("kairos doctor", check=False)).stdout
    await site.sh("kairos deploy node")
    assert "no agent answers" not in (await site.sh("kairos doctor", check=False)).stdout
    assert (await machine.run("systemctl", "is-enabled", "kairos")).stdout == "enabled\n"
    assert re.findall(r"^(\S+) +Ready\b", (await site.sh("kubectl get nodes")).stdout, re.MULTILINE) == ["node"]


@pytest.mark.thorough
async def test_a_removed_machine_joins_again_when_it_is_deployed(site):
    await site.add("one")
    site.publish_fake_k3s()
    await site.sh("kairos deploy one")
    removed = await site.add("two")
    await site.sh("kairos deploy two")
    await site.sh("kairos node remove two --yes")
    await eventually(lambda: removed.run("test", "-e", "/var/lib/kairos/left"), 120)

    result = await site.sh("kairos deploy two")

    assert "joins again" in result.stdout
    nodes = (await site.sh("kubectl get nodes")).stdout
    assert re.findall(r"^(\S+) +Ready\b", nodes, re.MULTILINE) == ["one", "two"]


@pytest.mark.thorough
async def test_a_machine_that_has_failed_to_get_k3s_gets_that_and_keeps_its_kairos(site):
    machine = await site.add("one")
    site.publish_fake_k3s()
    await site.sh("kairos deploy one")
    lose_k3s = """
        systemctl stop kairos k3s
        rm -r /usr/local/bin/k3s /opt/kairos/k3s /etc/kairos/kairos_k3s.yaml
        echo 99.0.0-other > /opt/kairos/current/BUILD
        systemctl start kairos
        until kairos status --json | grep -Eq '"(engine|phase)": "failed"'; do sleep 1; done
    """
    await machine.run("sh", "-ec", lose_k3s, timeout=120)

    result = await site.sh("kairos deploy one --yes --bring-k3s")  # the cluster still lists the lost files

    assert "copying k3s" in result.stdout
    assert "copying Kairos" not in result.stdout
    assert (await machine.run("cat", "/opt/kairos/current/BUILD")).stdout == "99.0.0-other\n"


async def test_deploy_changes_nothing_if_machines_do_not_meet_the_requirements(site):
    shims = {
        "riscv": ("uname", '[ "$1" = -m ] && echo riscv64 || echo Linux'),
        "noisy": ("uname", r"printf '\033]0;title\007\033[2J'"),
    }
    names = ["fit", "down", "password", "no-sudo", "full", "has-k3s", "foreign", *shims]
    machines = {name: await site.add(name) for name in names}
    machines["sudo-password"] = await site.add("sudo-password", sudo="ALL")
    machines["unknown"] = await site.add("unknown", is_known=False)
    await machines["down"].run("systemctl", "stop", "sshd")
    machines["password"].path("/var/lib/home/pi/.ssh/authorized_keys").unlink()
    machines["no-sudo"].path("/var/lib/home/pi/.ssh/authorized_keys").write_text(
        'command="PATH=/var/lib/home/pi; eval \\"$SSH_ORIGINAL_COMMAND\\"" '
        + site.file(".ssh/id_ed25519.pub").read_text()
    )
    await machines["no-sudo"].run("ln", "-s", "/bin/sh", "/bin/cat", "/usr/bin/id", "/var/lib/home/pi")
    await machines["full"].run("mount", "-t", "tmpfs", "-o", "size=20m", "tmpfs", "/opt")
    machines["has-k3s"].path("/etc/systemd/system/k3s.service").write_text("[Unit]\n")
    token = Network.new(3).token
    machines["foreign"].path("/etc/kairos/old.yaml").write_text(f"p2p:\n  network_token: {token}")
    for name, (program, script) in shims.items():
        machines[name].path(f"/usr/local/bin/{program}").write_text(f"#!/bin/sh\n{script}\n")
        machines[name].path(f"/usr/local/bin/{program}").chmod(0o755)
    before = await asyncio.gather(*map(snapshot, machines.values()))

    result = await site.sh(f"kairos deploy {' '.join(machines)} pi@10.0.0.11", check=False)

    expected = {
        "down": "Connection refused",
        "password": "ssh-copy-id password",
        "no-sudo": "sudo is not installed",
        "full": "/opt has 20 MB free",
        "has-k3s": "k3s-uninstall.sh",
        "foreign": "it is in a cluster already, whose file it has in /etc/kairos/old.yaml",
        "riscv": "Linux on riscv64",
        "noisy": r"\x1b]0;title\x07\x1b[2J",
        "sudo-password": "sudo needs a password",
        "unknown": "SSH host key is unknown",
        "pi@10.0.0.11": "the same machine as fit",
    }
    messages = lines_by_host(result.stderr)
    assert (result.code, messages.keys()) == (1, expected.keys()), result.stderr
    assert {host: text for host, text in messages.items() if expected[host] not in text} == {}
    assert "\x1b" not in result.stdout + result.stderr
    assert token[-40:] not in result.stdout + result.stderr
    assert await asyncio.gather(*map(snapshot, machines.values())) == before
    assert not site.file(".config").exists()


@pytest.mark.thorough
async def test_a_damaged_file_or_a_failed_installation_leaves_nothing_behind(site):
    good, bad = await site.add("good"), await site.add("bad")
    release = site.publish_fake_k3s()
    before = [await snapshot(good), await snapshot(bad)]

    async def fails(command: str, message: str) -> None:
        result = await site.sh(f"kairos deploy {command}", check=False)
        assert (result.code, message in result.stderr) == (1, True), result.stderr
        assert [await snapshot(good), await snapshot(bad)] == before

    archive = site.archive
    site.file("release").mkdir()
    site.file(f"release/{archive.name}").write_bytes(archive.read_bytes()[:1000])
    site.file("release/SHA256SUMS").write_text(f"{hashlib.sha256(archive.read_bytes()).hexdigest()}  {archive.name}\n")
    await fails("--release release good bad", "does not match SHA256SUMS")

    images = next(release.glob("*.tar"))
    intact = images.read_bytes()
    images.write_bytes(b"damaged")
    await fails("good", "is damaged: its SHA-256 is")
    images.write_bytes(intact)

    bad.path("/run/cat").write_text('#!/bin/sh\n[ $# = 0 ] && exec sed 1000d\nexec /bin/cat "$@"\n')  # loses data
    bad.path("/run/cat").chmod(0o755)
    bad.path("/etc/sudoers").write_text("Defaults secure_path=/run:/usr/bin:/bin\npi ALL=(ALL) NOPASSWD: ALL\n")
    await fails("good bad", "bad: kairos.tar.gz was damaged in transit")
    assert not site.file(CONFIG).exists()
    bad.path("/run/cat").unlink()

    for choice, message in (("disabled: [tls]", "turns off every transport"), ("jobs: [owl]", "no job is called")):
        site.file("chosen.yaml").write_text(f"p2p: {{network_token: {Network.new(1).token}, plugins: {{{choice}}}}}")
        await fails("--config chosen.yaml good", message)

    await bad.run("mount", "--bind", "-o", "ro", "/etc/systemd/system", "/etc/systemd/system")
    await fails("bad", "the service could not be started")


@pytest.mark.thorough
async def test_an_interrupted_deployment_can_be_resumed(site):
    """One machine forms a cluster alone. The machines cannot reach the mirror, so k3s is brought along."""
    first, second = await site.add("first"), await site.add("second")
    version = site.publish_fake_k3s().name
    interrupted = await site.start("kairos deploy first")
    await until_printed(interrupted, "cannot download k3s")
    assert await interrupted.kill(signal.SIGTERM) == 1
    assert "Run the same command again" in interrupted.last_lines()
    assert not (await site.laptop.run("pgrep", "-u", "admin", "-f", "ssh|bridge", check=False)).stdout

    site.env |= {"KAIROS_RESTIC_URL": site.env["KAIROS_K3S_URL"], "PYTHONPATH": f"{site.home}/mirror"}
    resumed = await site.sh("kairos deploy first")
    assert "first  warning: backups of volumes need restic" in resumed.stdout, "the mirror lacks it so far"
    assert "copying Kairos" not in resumed.stdout
    assert "first  ready (master)" in resumed.stdout
    assert not first.path("/opt/kairos/.deploy").exists()
    assert list(first.path("/var/lib/rancher/k3s/agent/images").glob("k3s-airgap-images-*.tar"))
    assert first.path("/etc/kairos/kairos.yaml").stat().st_mode & 0o777 == 0o600
    config = yaml.safe_load(site.file(CONFIG).read_text())
    assert (config["k3s"]["install"]["version"], config["p2p"]["peers"]) == (version, [f"{first.ipv4}:7373"])
    [cluster] = yaml.safe_load(site.file(".kube/config").read_text())["clusters"]
    assert cluster["cluster"]["server"].startswith("https://127.0.0.1:")

    await site.sh("kairos rotate --yes")
    (site.mirror / "stable").write_text("v2.0.0+k3s1")
    await site.start_user_manager()
    restic = publish_restic(site.mirror, b"restic")
    added = await site.sh("kairos deploy second --bridge service")
    assert second.path(f"/var/lib/kairos/volumes/restic/{restic.name}").read_bytes() == restic.read_bytes()
    assert "approved with the operator key" in added.stdout
    assert "second  ready (worker)" in added.stdout
    assert version in (await second.run("/usr/local/bin/k3s", "--version")).stdout
    await site.laptop.run("systemctl", "restart", "user-manager", timeout=TIMEOUT)
    assert "second" in (await eventually(lambda: site.sh("kubectl get nodes"), 90)).stdout
    for machine in (first, second):  # sudo logs each command line
        journal = (await machine.run("journalctl", "-o", "cat")).stdout
        assert "COMMAND=" in journal
        assert config["p2p"]["network_token"][-40:] not in journal


async def until_printed(process, text: str) -> None:
    async with asyncio.timeout(TIMEOUT):
        while text not in process.last_lines():
            assert process.is_running, process.last_lines()
            await asyncio.sleep(0.02)


@pytest.mark.thorough
@pytest.mark.parametrize(("is_blocked", "uploads"), [(False, 1), (True, 3)], ids=["open", "firewalls"])
async def test_the_laptop_sends_k3s_once_unless_the_machines_cannot_pass_it_on(site, is_blocked, uploads):
    machines = [await site.add(name) for name in ("one", "two", "three")]
    release = site.publish_fake_k3s()
    for machine in machines if is_blocked else ():
        await machine.run("nft", DROP_HIGH_PORTS)

    printed = (await site.sh("kairos deploy one two three --bring-k3s")).stdout

    assert printed.count("copying k3s-airgap") == uploads, printed
    for machine in machines:
        for file in release.iterdir():
            assert machine.path(f"/opt/kairos/k3s/{file.name}").read_bytes() == file.read_bytes()


@pytest.mark.thorough
@pytest.mark.kubernetes
@pytest.mark.acceptance
async def test_a_deployment_during_which_the_master_loses_power_succeeds_when_it_is_repeated(site):
    for name in ("one", "two", "three"):
        await site.add(name)
    await site.install_kubernetes(await asyncio.to_thread(selected_distribution))
    command = "kairos deploy one two three --masters 1"
    first_run = await site.start(command)
    await until_printed(first_run, "  starting")  # the workers wait for their join token
    name = re.findall(r"^(\w+) +starting", first_run.last_lines(), re.MULTILINE)[0]
    [master] = [each for each in site.machines if each.name == name]
    await master.power_off()
    await master.power_on()

    print(await first_run.wait(TIMEOUT), first_run.last_lines())
    assert re.search(rf"^{name} +(already )?ready \(master\)", (await site.sh(command)).stdout, re.MULTILINE)

    assert (await site.sh("kubectl get nodes --no-headers")).stdout.split().count("Ready") == 3


@pytest.mark.thorough
async def test_a_machine_behind_an_ssh_jump_host_can_be_deployed_and_updated(site):
    await site.add("jump")
    node = await site.add("node", sudo="ALL", is_known=False)
    await node.run("sh", "-c", "echo pi:open-sesame | chpasswd")
    site.file(".ssh/config").write_text(f"Host node\n  ProxyJump jump\n{site.file('.ssh/config').read_text()}")
    site.publish_fake_k3s()
    dialog = ["(yes/no", "yes", "sudo password on node", "open-sesame"]
    result = await site.sh(shlex.join([sys.executable, "-c", ON_A_TERMINAL, *dialog, "--", "kairos", "deploy", "node"]))
    assert "starts on demand" in result.stdout
    assert "open-sesame" not in result.stdout + (await node.run("journalctl", "-o", "cat")).stdout

    await eventually(lambda: node.run("grep", "node.kairos", "/etc/hosts"), 60)
    node.path("/etc/sudoers").write_text("pi ALL=(ALL) NOPASSWD: ALL\n")
    site.file(CONFIG).write_text(site.file(CONFIG).read_text().replace("\np2p:\n", "\np2p:\n  dns: false\n"))
    before = await snapshot(node)
    assert "--update replaces it" in (await site.sh("kairos deploy node")).stdout
    assert await snapshot(node) == before
    await site.sh("kairos deploy --update node")
    assert node.path("/etc/kairos/kairos.yaml").read_text() == site.file(CONFIG).read_text()
    await eventually(lambda: node.run("sh", "-c", "! grep node.kairos /etc/hosts"), 60)


@pytest.mark.thorough
async def test_kairos_installed_from_an_archive_deploys_itself_to_other_machines(site):
    first, second = await site.add("first"), await site.add("second")
    release, archive = site.publish_fake_k3s(), site.archive
    served = site.lab.directory / "published"
    served.mkdir()
    await site.laptop.run("cp", "-r", f"{site.home}/mirror/{release.name}", str(archive), str(served))
    await site.laptop.run(
        "sh", "-c", f"cd {served} && sha256sum *.tar.gz >SHA256SUMS && tar -xf *.tar.gz -C {site.home}"
    )
    (served / "install.sh").write_bytes(site.file("kairos/share/install.sh").read_bytes())
    await site.laptop.start(sys.executable, "-m", "http.server", "--directory", str(served), "8000")
    url = site.env["KAIROS_K3S_URL"] = f"http://{site.laptop.ipv4}:8000"

    result = await site.sh("kairos/bin/kairos init --nodes 1 && kairos/bin/kairos deploy first --bridge none")
    assert "cannot download k3s" not in result.stdout
    assert "copying k3s-airgap-images" in result.stdout, "a site with a mirror may reach no registry"
    assert "starts on demand" in result.stdout
    assert "stopped" in (await site.sh("kairos/bin/kairos cluster list")).stdout
    assert first.path("/opt/kairos").joinpath("current/BUILD").read_text() == site.file("kairos/BUILD").read_text()

    data = yaml.safe_load((await site.sh(f"kairos init --cloud-init --release-url {url}")).stdout)
    assert "minimum_nodes: 1000" in data["write_files"][1]["content"], "the machine must not start a second cluster"
    for file in data["write_files"]:
        second.path(file["path"]).write_text(file["content"])
    await second.run("sh", "-c", "\n".join(data["runcmd"]), timeout=TIMEOUT)
    assert "second  ready (worker)" in (await site.sh("kairos deploy second")).stdout


@pytest.mark.thorough
@pytest.mark.parametrize("host", ["node", "laptop"])
async def test_deploying_as_root_installs_a_system_service_locally_or_remotely(site, host):
    await site.add("node")
    site.publish_fake_k3s()
    site.file(".ssh/authorized_keys").write_text(site.file(".ssh/id_ed25519.pub").read_text())
    site.laptop.path("/etc/sudoers").write_text("admin ALL=(ALL) NOPASSWD: ALL\n")
    with site.file(".ssh/known_hosts").open("a") as known_hosts, site.file(".ssh/config").open("a") as config:
        known_hosts.write(await start_sshd(site.laptop))
        config.write(f"Host laptop\n  HostName {site.laptop.ipv4}\n  User admin\n")
    # ssh ignores $HOME, and root's own home directory is the host's.
    options = f"-F ~/.ssh/config -i ~/.ssh/id_ed25519 -o UserKnownHostsFile={site.home}/.ssh/known_hosts"
    site.file("bin/ssh").write_text(f'#!/bin/sh\nexec /usr/bin/ssh {options} "$@"\n')
    site.file("bin/ssh").chmod(0o755)
    command = ("sh", "-c", f"PATH=$HOME/bin:$PATH kairos deploy {host} --bridge service")
    for _ in range(2):
        result = await site.laptop.run(*command, env=site.env, timeout=TIMEOUT)
        assert "To stop it: systemctl disable --now kairos-bridge" in result.stdout
        assert ("dashboard --cluster kairos" in result.stdout) == (host == "laptop")
