"""Ways to install one master and its workers. Each function prepares a trial, and returns the work that is timed."""

from __future__ import annotations

import shlex
import shutil
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import yaml

from kairos_testing.ssh_site import ARCH
from racing.machines import Trial

Work = Callable[[], Awaitable[object]]

FLAGS = ("--kubelet-arg=image-gc-high-threshold=100", "--kubelet-arg=fail-cgroupv1=false")
"""Every tool gives these to k3s. The lab's host may have a full disk, or cgroup v1."""

_INSTALLER = "k3s-install.sh"
_ARCHIVE = f"k3s-airgap-images-{ARCH}.tar.zst"
_MIRROR_PORT = 8000

# Sends the downloads of k3sup and of k3s' installer to the laptop.
_CURL = """\
#!/bin/sh
for word; do
    shift
    case $word in
    https://get.k3s.io) word={mirror}/{installer} ;;
    https://github.com/k3s-io/k3s/releases/download/*) word={mirror}/${{word##*/}} ;;
    esac
    set -- "$@" "$word"
done
exec /usr/bin/curl "$@"
"""


async def kairos(trial: Trial) -> Work:
    settings = yaml.safe_dump({section: {"args": list(FLAGS)} for section in ("k3s", "k3s-agent")})
    for machine in trial.nodes:
        machine.path("/etc/kairos/lab.yaml").write_text(settings)
    hosts = " ".join(each.name for each in trial.nodes)
    return lambda: trial.sh(f"kairos deploy {hosts} --masters 1 --from {trial.release} --k3s-version {trial.version}")


async def k3sup(trial: Trial, *, program: Path, installer: Path) -> Work:
    """All machines fetch the images from the laptop. Then the master is installed, and then all workers at once."""
    site = trial.site
    shutil.copy(program, site.file("bin/k3sup"))
    shutil.copy(installer, site.file(f"{trial.version}/{_INSTALLER}"))
    mirror = f"http://{site.laptop.ipv4}:{_MIRROR_PORT}"
    await site.start(f"{sys.executable} -m http.server -b {site.laptop.ipv4} -d {trial.release} {_MIRROR_PORT}")
    await trial.sh(f"until ss -Htln sport = :{_MIRROR_PORT} | grep -q .; do sleep 0.05; done")
    for machine in trial.nodes:
        machine.path("/usr/local/bin/curl").write_text(_CURL.format(mirror=mirror, installer=_INSTALLER))
        machine.path("/usr/local/bin/curl").chmod(0o755)
    master, *workers = trial.nodes
    flags = shlex.quote(" ".join(FLAGS))
    options = f"--user pi --ssh-key .ssh/id_ed25519 --k3s-version {trial.version} --k3s-extra-args {flags}"
    fetch = f"curl -sf --create-dirs -o /var/lib/rancher/k3s/agent/images/{_ARCHIVE} {mirror}/{_ARCHIVE}"

    async def work() -> None:
        await trial.for_each(trial.nodes, lambda each: f"ssh {each.name} sudo {fetch}")
        await trial.sh(f"mkdir -p .kube; k3sup install --ip {master.ipv4} --local-path .kube/config {options}")
        await trial.for_each(workers, lambda each: f"k3sup join --ip {each.ipv4} --server-ip {master.ipv4} {options}")

    return work


async def k3s_ansible(trial: Trial, *, directory: Path, program: Path, installer: Path) -> Work:
    """The playbook `site.yml` with `airgap_dir`. `program` is ansible-playbook."""
    site = trial.site
    shutil.copytree(directory, site.file("k3s-ansible"))
    shutil.copy(installer, site.file(f"{trial.version}/{_INSTALLER}"))
    master, *workers = trial.nodes
    settings = {
        "ansible_user": "pi",
        "ansible_python_interpreter": "/usr/bin/python3",
        "k3s_version": trial.version,
        "airgap_dir": trial.release,
        "token": "only-for-this-lab",
        "api_endpoint": master.ipv4,
        "extra_server_args": " ".join(FLAGS),
        "extra_agent_args": " ".join(FLAGS),
    }
    groups = {"server": {"hosts": {master.name: None}}, "agent": {"hosts": {each.name: None for each in workers}}}
    inventory = {"k3s_cluster": {"children": groups, "vars": settings}}
    site.file("k3s-ansible/inventory.yml").write_text(yaml.safe_dump(inventory))
    return lambda: trial.sh(f"cd k3s-ansible; PYTHONUNBUFFERED=1 {program} playbooks/site.yml -i inventory.yml")
