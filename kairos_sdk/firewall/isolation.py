"""Keeps a node's pods from connecting to anything outside their cluster, and its kernel from using network storage.

Connections to the pods still work, and so does all other traffic of the machine, such as pulls of images.
Source: nft(8).
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from ipaddress import ip_network
from pathlib import Path

from kairos_core import JobHost, NetworkError
from kairos_sdk.firewall.boot_service import BootService
from kairos_sdk.firewall.rules import POD_INTERFACES, format_chains
from kairos_sdk.kernel.nft import remove_table
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState

TABLE = "inet kairos_isolation"
HOST_TABLE = "inet kairos_host_isolation"
"""The table for pods in the host's network. It cannot be loaded at boot, because their cgroup does not exist yet."""

BOOT_SERVICE = "kairos-isolation"

FILE_PORTS = "111, 139, 445, 2049, 20048"
"""NFS and SMB. The kernel mounts a pod's volume through a connection that it has already, so these stop too."""

DEVICE_PORTS = "3260, 3300, 4420, 6789, 10809, 24007"
"""iSCSI, Ceph, NVMe over TCP, NBD and Gluster. Existing connections stay, because one may have the root disk."""

CGROUPS = Path("/sys/fs/cgroup")
POD_CGROUPS = ("kubepods", "kubepods.slice")
"""The kubelet's cgroup for all pods, with the drivers cgroupfs and systemd."""

INTERVAL = 1.0
"""Seconds between two looks at the nodes and the cgroups. A kubelet needs longer from its start to a first pod."""

_REJECT = "counter reject with icmpx admin-prohibited"


def format_table(vpn: str, pod_networks: Sequence[str], nodes: Sequence[str]) -> str:
    """Return the nft commands for ordinary pods and for mounts. `vpn` is an interface, and `nodes` are addresses."""
    sources = (*(f'iifname "{name}"' for name in _interfaces(vpn)), *_matches("saddr", pod_networks))
    chains = {
        "leaving": _leaving(vpn, (*pod_networks, *nodes)),
        "forward": (_hook("forward"), "ct direction reply accept", *(f"{each} jump leaving" for each in sources)),
        "output": (
            _hook("output"),
            f"ct direction original meta l4proto {{ tcp, udp }} th dport {{ {FILE_PORTS} }} jump leaving",
            f"ct state new tcp dport {{ {DEVICE_PORTS} }} jump leaving",
        ),
    }
    return format_chains(TABLE, chains)


def format_host_table(vpn: str, inside: Sequence[str], cgroups: Sequence[str]) -> str:
    """Return the nft commands for the pods that use the host's network, and run in one of these cgroups."""
    jumps = (f'ct state new socket cgroupv2 level 1 "{name}" jump leaving' for name in cgroups)
    return format_chains(HOST_TABLE, {"leaving": _leaving(vpn, inside), "output": (_hook("output"), *jumps)})


def _leaving(vpn: str, inside: Sequence[str]) -> Iterator[str]:
    yield from (f'oifname "{name}" accept' for name in ("lo", *_interfaces(vpn)))
    yield from (f"{each} accept" for each in _matches("daddr", inside))
    yield _REJECT


def _interfaces(vpn: str) -> tuple[str, ...]:
    return (vpn, *POD_INTERFACES) if vpn else POD_INTERFACES


def _matches(field: str, networks: Sequence[str]) -> Iterator[str]:
    for network in (ip_network(each.partition("%")[0], strict=False) for each in networks):
        yield f"{'ip' if network.version == 4 else 'ip6'} {field} {network}"


def _hook(name: str) -> str:
    return f"type filter hook {name} priority filter - 10; policy accept;"


async def keep_isolated(host: JobHost, marker: Path, on_loaded: Callable[[], None]) -> None:
    """Keep the tables loaded until cancelled. They stay afterwards, also after a reboot while `marker` exists.

    Raises KairosError.
    """
    ports = await host.closed_ports()
    networks = ports.inbound.networks
    kernel = KernelReconciler()
    boot = BootService(BOOT_SERVICE)
    async with kernel.running():
        while True:
            nodes = sorted(each.address for each in host.cluster_members() if each.address and each.role)
            tables = {TABLE: format_table(ports.interface, networks, nodes)}
            if cgroups := _pod_cgroups():
                tables[HOST_TABLE] = format_host_table(ports.interface, (*networks, *nodes), cgroups)
            kernel.want("isolation", DesiredState(tables=tables))
            await kernel.load_tables()
            for reason in kernel.table_failures.values():
                raise NetworkError(f"cannot isolate the pods: {reason}. Install nftables, and use a kernel that has it")
            await boot.save(tables[TABLE], marker)
            on_loaded()
            await asyncio.sleep(INTERVAL)


def _pod_cgroups() -> list[str]:
    """With cgroup v1, these directories are one level deeper, and nftables cannot match them."""
    return [name for name in POD_CGROUPS if (CGROUPS / name).is_dir()]


def end_isolation() -> list[str]:
    """Delete the tables and the boot service, and return the steps done. Blocks. Raises ServiceError."""
    removed = [name for name in (TABLE, HOST_TABLE) if remove_table(name)]
    return [f"removed the nftables table {name}" for name in removed] + BootService(BOOT_SERVICE).remove()
