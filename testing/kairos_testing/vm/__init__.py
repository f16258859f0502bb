"""Virtual machines for tests, each with its own Debian kernel, systemd, clock and disk.

    async with VirtualLab(projects, delay_ms=20, jitter_ms=5, loss=1) as lab:
        one, two = await lab.boot("node-1", "node-2", clocks=(0, 86400))
        print((await one.run("uname", "-r")).stdout)
        await one.reset()    # a power cut; reboot() shuts down cleanly

The machines of `kairos_testing.lab` are namespaces: they start in milliseconds, and share the host's kernel, clock
and init system. Use virtual machines where a test needs its own. Without KVM a machine is about sixteen times slower.

Needs x86-64, root, and the programs that `requirements` names; the first use builds a disk of 300 MB in the cache, from
the Debian archive in this host's apt configuration. That takes a minute or two.
"""

from kairos_testing.vm.agent import VirtualAgent
from kairos_testing.vm.lab import VirtualLab
from kairos_testing.vm.machine import VirtualMachine
from kairos_testing.vm.stream import Stream

__all__ = ["Stream", "VirtualAgent", "VirtualLab", "VirtualMachine"]
