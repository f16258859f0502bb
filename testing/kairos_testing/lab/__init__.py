"""Test machines built from Linux namespaces, each with its own network, host name, processes and disk.

    async with Lab(machines=2) as lab:
        one, two = lab.machines
        print(await one.run("ping", "-c1", two.ipv4))
        agent = await one.start("kairos", "start")
        await lab.partition([one], [two])
        agent.kill()

Needs Linux with iproute2, nftables and util-linux, and root or a kernel that allows unprivileged user namespaces.
"""

from kairos_testing.lab.forks import ForkServer
from kairos_testing.lab.lab import Lab
from kairos_testing.lab.link import Link
from kairos_testing.lab.machine import Machine
from kairos_testing.lab.namespaces import LabError, Output
from kairos_testing.lab.process import Process

__all__ = ["ForkServer", "Lab", "LabError", "Link", "Machine", "Output", "Process"]
