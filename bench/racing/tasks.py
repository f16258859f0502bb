"""Everyday tasks on a new cluster, with Kairos or with kubectl and ssh. Each returns its seconds."""

from __future__ import annotations

import asyncio
import shlex
from statistics import median

from kairos_testing.lab import Machine
from racing.judge import Judge
from racing.machines import Trial

KUBECTL_CALLS = 21

_MAX_PODS = "200"
_FLAG = f"--kubelet-arg=max-pods={_MAX_PODS}"


class Tasks:
    """`has_kairos` says that Kairos has installed the cluster."""

    def __init__(self, trial: Trial, judge: Judge, *, has_kairos: bool) -> None:
        self._trial = trial
        self._judge = judge
        self._has_kairos = has_kairos
        self._machines = sorted(trial.nodes, key=lambda each: each is not judge.master)

    async def kubectl(self) -> float:
        """`kubectl get nodes` on the laptop, whose bridge runs."""
        call = "began=$(date +%s%N); kubectl get nodes >/dev/null; echo $(($(date +%s%N) - began))"
        said = await self._trial.site.sh(f"set -e; for _ in $(seq {KUBECTL_CALLS}); do {call}; done")
        return median(map(int, said.stdout.split())) / 1e9

    async def apply(self) -> float:
        """One flag of the kubelet on all machines in turn, until the command has ended and every Node shows it."""
        trial = self._trial
        trial.site.file("change.yaml").write_text(f"k3s:\n  args: [{_FLAG}]\nk3s-agent:\n  args: [{_FLAG}]\n")
        trial.restart_stopwatch()
        if self._has_kairos:
            await trial.sh("kairos apply change.yaml --yes")
        for machine in self._machines:
            if not self._has_kairos:
                unit = "k3s" if machine is self._judge.master else "k3s-agent"
                edit = f"sed -i 's/fail-cgroupv1=false./& {_FLAG}/' /etc/systemd/system/{unit}.service"
                remote = f"sudo {edit} && sudo systemctl daemon-reload && sudo systemctl restart {unit}"
                await trial.sh(f"ssh {machine.name} {shlex.quote(remote)}")
            await self._judge.until_node_has(machine, lambda status: status["capacity"]["pods"] == _MAX_PODS)
        return trial.elapsed()

    async def reboot(self) -> float:
        """A drain and a reboot of all machines in turn, until every Node is Ready and open for pods again."""
        trial = self._trial
        trial.restart_stopwatch()
        async with asyncio.TaskGroup() as tasks:
            boots = {each.name: tasks.create_task(self._boot_again(each)) for each in self._machines}
            if self._has_kairos:
                await trial.sh(f"kairos restart --reboot --yes {' '.join(boots)}")
            for name in () if self._has_kairos else boots:
                await trial.sh(f"kubectl drain {name} --ignore-daemonsets --delete-emptydir-data")
                await trial.sh(f"ssh {name} sudo systemctl reboot || true")
                await boots[name]
                await trial.sh(f"kubectl uncordon {name}")
        return trial.elapsed()

    async def _boot_again(self, machine: Machine) -> None:
        """Play the firmware: a machine of the lab stays off after its shutdown."""
        running = machine.path("/run")
        while running.exists():  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        await machine.power_off()
        await machine.power_on()
        self._trial.note(f"{machine.name} is on")
        boot = machine.path("/proc/sys/kernel/random/boot_id").read_text().strip()
        await self._judge.until_node_has(machine, lambda status: status["nodeInfo"]["bootID"] == boot)
        self._trial.note(f"{machine.name} is Ready")
