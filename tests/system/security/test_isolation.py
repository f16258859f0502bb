"""The rules of a drill stop a process in the kubelet's cgroup, as that of a pod in the host's network is."""

import os
import sys

import pytest

from kairos_sdk.firewall.isolation import format_host_table, format_table
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.skipif(os.geteuid() != 0, reason="a new cgroup needs root")]

CONNECT = """
mount -t cgroup2 none /sys/fs/cgroup
cgroup=/sys/fs/cgroup/$1
mkdir $cgroup
trap 'echo $$ >/sys/fs/cgroup/cgroup.procs; rmdir $cgroup' EXIT
nft -f /run/rules.nft
reach() { for host in "$@"; do curl -sm5 --noproxy '*' -o /dev/null http://$host:8099 && echo yes || echo no; done; }
reach $2 $3
echo $$ >$cgroup/cgroup.procs
reach $2 $3
"""


async def test_a_pod_in_the_hosts_network_reaches_only_the_nodes():
    async with Lab(3) as lab:
        node, other_node, outside = lab.machines
        for machine in (other_node, outside):
            await machine.start(sys.executable, "-m", "http.server", "-d", "/usr/share/doc", "8099")
            await eventually(lambda at=machine.ipv4: node.run("curl", "-sf", "--noproxy", "*", f"{at}:8099"), 60)
        cgroup = f"kubepods-{lab.directory.name}"
        networks = ("10.42.0.0/16", "fd00:42::/56")
        rules = format_table("kairos0", networks, [other_node.ipv4])
        rules += format_host_table("kairos0", [*networks, other_node.ipv4], [cgroup])
        node.path("/run/rules.nft").write_text(rules)
        done = await node.run("unshare", "--mount", "sh", "-ec", CONNECT, "-", cgroup, other_node.ipv4, outside.ipv4)
        assert done.stdout.split() == ["yes", "yes", "yes", "no"]
