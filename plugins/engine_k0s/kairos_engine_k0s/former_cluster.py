"""Takes a node out of a cluster that has been replaced, as in a rebuild. k0s itself would stay in it.

Source: pkg/component/worker/utils.go and pkg/component/controller/kuberouter.go of k0sproject/k0s.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Sequence
from pathlib import Path

from kairos_core import EngineError
from kairos_core.system.files import is_present
from kairos_engine_k0s.configuration import parse_ranges
from kairos_engine_k0s.launch import KUBELET_CONFIG, Launch
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

CNI_CONFIG = "/etc/cni/net.d/10-kuberouter.conflist"
"""A new pod of kube-router creates this file if it is missing, and otherwise only adds the node's subnet to it."""

OWN = ("etcd", "member", "member/snap", "member/wal")
"""The directories in `pki` and `etcd` that only k0s uses. Each may be a mount point or a link."""

_BRIDGE = "kube-bridge"
_ROUTE_PROTOCOL = "17"  # of kube-router's routes

_log = logging.getLogger(__name__)


async def leave_former_cluster(disk: Disk, launch: Launch) -> None:
    """Let a stopped k0s join anew. Its keys are kept aside, and its images stay. Raises EngineError.

    The kubelet then stops the old pods, because the new cluster does not know them.
    """
    await _remove_pod_network(disk, launch)
    data = launch.data_directory
    await asyncio.to_thread(disk.remove, f"{data}/worker-profile.yaml")  # it has the addresses of the former masters
    # The last two tell the next attempt that this is unfinished.
    for name in (f"{launch.kubelet_directory}/pki", f"{data}/pki", f"{data}/{KUBELET_CONFIG}"):
        if kept := await finish_in_thread(disk.retire, name, OWN):
            _log.warning("%s is from the former cluster, and is kept in %s", name, kept)


def former_subnet_advice(disk: Disk, assigned: Sequence[str], *, has_vpn: bool) -> str:
    """Return the problem and its fix if pods get addresses of an earlier Node of this machine, otherwise "".

    `assigned` are the subnets of the present Node. Raises EngineError.
    """
    own = set(parse_ranges(assigned))
    used = set(parse_ranges(re.findall(r'"subnet": *"([^"]*)"', disk.read(CNI_CONFIG) or "")))
    if not own or used <= own:
        return ""
    if used.isdisjoint(own) and not has_vpn:  # the annotation kube-router.io/pod-cidrs may override the Node's
        return ""
    return (
        f"pods get addresses in {', '.join(sorted(used - own))}, but this Node now has {', '.join(sorted(own))}. "
        f"On this machine, run: sudo rm {CNI_CONFIG} && sudo reboot"
    )


async def _remove_pod_network(disk: Disk, launch: Launch) -> None:
    """Otherwise new pods would get addresses from the old subnet, which may now be that of another node."""
    if not is_present(disk.path(CNI_CONFIG)):
        return
    if disk.root == Path("/"):
        try:
            await run_program("ip", "link", "delete", _BRIDGE, accept=(0, 1))  # 1: no such interface
            for network in launch.spec.pod_ranges:
                await run_program("ip", "route", "flush", "root", network, "proto", _ROUTE_PROTOCOL)
        except EngineError as error:
            _log.warning("cannot remove the pod network of the former cluster: %s. Reboot to clear it", error)
    await asyncio.to_thread(disk.remove, CNI_CONFIG)
