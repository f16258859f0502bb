"""The lifecycle test's adapter for the fake k3s."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from pathlib import Path

from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lab import Machine
from kairos_testing.lifecycle.adapter import EngineAdapter, KubernetesProcess, Sections, max_pods_in, minor_of

_SHARED = ("--secrets-encryption", "--service-cidr=10.99.0.0/16")
_STARTS = "/var/log/starts"
_DELETIONS = "/var/log/deletions"
_DROP_IN = "/etc/rancher/k3s/config.yaml.d/cgroup-v1.yaml"  # unlike the kubelet's own files, it outlasts a removal


class FakeK3s(EngineAdapter):
    """The fake k3s, which has every version. Its executable records each start."""

    name = "k3s"
    first_version = "v1.34.1+k3s1"
    reports_replaced_pods = True

    async def install(self, machine: Machine, version: str) -> None:
        _write_program(machine.path("/usr/local/bin"), version)
        allow_cgroup_v1(machine)

    def install_as_owner(self, machine: Machine) -> None:
        """Complete `install` with the first version, so that k3s can start without Kairos."""

    def next_version(self, version: str, *, is_minor: bool) -> str:
        patch = int(version.partition("+")[0].split(".")[2])
        return f"v1.{minor_of(version) + 1}.2+k3s1" if is_minor else f"v1.{minor_of(version)}.{patch + 1}+k3s1"

    def release(self, version: str, directory: Path) -> Path:
        digest = hashlib.sha256(_write_program(directory, version).read_bytes()).hexdigest()
        for name, architecture in (("k3s", "amd64"), ("k3s-arm64", "arm64")):
            (directory / name).write_bytes((directory / "k3s").read_bytes())
            (directory / f"sha256sum-{architecture}.txt").write_text(f"{digest}  {name}\n")
        return directory

    def own_settings(self, *, with_shared: bool) -> Sections:
        return {"k3s": {"args": list(_SHARED)}} if with_shared else {}

    def max_pods_settings(self, count: int) -> Sections:
        return {block: {"args": [f"--kubelet-arg=max-pods={count}"]} for block in ("k3s", "k3s-agent")}

    def bad_settings(self, directory: Path) -> Sequence[Sections]:
        kept = "--kubelet-arg=max-pods=110"  # without it, the command would refuse the list before any machine tries it
        return (
            {block: {"args": [kept, "--no-such-flag"]} for block in ("k3s", "k3s-agent")},
            {"k3s": {"args": [kept, f"--datastore-endpoint=sqlite://{directory}/empty.db"]}},
        )

    def running(self, machine: Machine) -> KubernetesProcess | None:
        for pid, process in reversed(_recorded(machine)):
            try:
                if "kairos_testing.k3s" in machine.path(f"/proc/{pid}/cmdline").read_text():
                    return process
            except OSError:
                continue
        return None

    def starts(self, machine: Machine) -> Sequence[KubernetesProcess]:
        return [process for _, process in _recorded(machine)]

    def replaced_pods(self, machine: Machine) -> Sequence[str]:
        file = machine.path(_DELETIONS)
        return re.findall(r"/pods/(\S+) kairos-failover\n", file.read_text()) if file.exists() else ()


def allow_cgroup_v1(machine: Machine) -> None:
    """Let the kubelet run on the host's cgroup v1, which 1.35 refuses by default."""
    if any(machine.path("/sys/fs/cgroup").glob("*/tasks")):
        machine.path(_DROP_IN).parent.mkdir(parents=True, exist_ok=True)
        machine.path(_DROP_IN).write_text("kubelet-arg+: [fail-cgroupv1=false]\n")


def _write_program(directory: Path, version: str) -> Path:
    program = install_fake_k3s(directory, version=version)
    *settings, last = program.read_text().splitlines(keepends=True)
    records = [f"export KAIROS_FAKE_STARTS={_STARTS}\n", f"export KAIROS_FAKE_DELETIONS={_DELETIONS}\n"]
    program.write_text("".join([*settings, *records, last]))
    return program


def _recorded(machine: Machine) -> list[tuple[str, KubernetesProcess]]:
    """Return the pid and the settings of each start."""
    file = machine.path(_STARTS)
    found = []
    for line in file.read_text().splitlines() if file.exists() else ():
        pid, version, command, *flags = line.split()
        process = KubernetesProcess(
            version=version,
            is_master=command == "server",
            max_pods=max_pods_in(line),
            has_shared_settings=set(_SHARED) <= {flag.removesuffix("=true") for flag in flags},
        )
        found.append((pid, process))
    return found
