"""Patterns for k3s' log: the line formats, and the errors that do not resolve by waiting. No I/O."""

from __future__ import annotations

import re
from dataclasses import replace
from types import MappingProxyType

from kairos_sdk.service.log_parser import LogParser

_FOREIGN = "the join token is wrong: it is outdated or belongs to another cluster"
_MALFORMED = "the join token is damaged: it must be the whole text of server/token, or the password alone"

# The steps that k3s repeats until they succeed (pkg/agent/config, pkg/agent/run.go, pkg/etcd, the kubelet's server.go).
_RETRIES = re.compile(
    r"^(?:Waiting to retrieve (?:agent|kube-proxy) configuration; server is not ready: "
    r"|(?=Failed to validate connection to cluster|Waiting to retrieve etcd cluster member list"
    r"|Waiting for other members to finish joining|Retrying etcd cluster join|Failed to start healthz server))(.+)"
)

# Errors of pods and clients say nothing about the node. A registry's "401 Unauthorized", or a server rejecting a
# client, must not be mistaken for a wrong join token. An object dump such as &Container{…} contains a pod's arguments
# and environment, and a status is visible to all members.
_OF_OTHERS = re.compile(
    "|".join(
        (
            r"^Sending HTTP/[\d.]+ \d{3} response to |^Failed to authenticate request from ",
            r"^RunPodSandbox |^Failed to create sandbox |^CreatePodSandbox |^Error syncing pod",
            r'^Failed to pull image|^PullImage |^Operation for "\{volumeName:|^Unable to attach or mount volumes',
            r"&(Container|v1\.\w+)\{",
        )
    )
)

# Kubernetes' own log (k8s.io/klog): severity and date, time, thread, place
_KLOG = r"^{}\d{{4}} [\d:.]+ +\d+ [^]]+\] (.*)$"

_OWN_LINE = re.compile(r'^[IWEF]\d{4} |level=\w+ msg="')
_LAST_LINES = 3  # other threads may still log while one exits

JOURNAL = LogParser(
    program="k3s",
    start=re.compile(r'msg="Starting k3s '),
    # A k3s agent logs this only if systemd waits for it (pkg/agent/run.go), which our unit does not: see health.py.
    is_up=re.compile(r"k3s (agent )?is up and running"),
    lines=MappingProxyType({"error": re.compile(_KLOG.format("E")), "fatal": re.compile(_KLOG.format("F"))}),
    last_words=re.compile(r'^Shutdown request received: "?(.*?)"?$'),
    retries=_RETRIES,
    progress=re.compile(r"^Running (containerd|kubelet|kube-proxy) |^Starting etcd to join "),
    foreign=_OF_OTHERS,
    # Wording of k3s v1.31 to v1.36 (pkg/clientaccess, pkg/agent/config, pkg/cluster, pkg/etcd) and of its kubelet.
    hopeless=MappingProxyType(
        {
            "401 Unauthorized": _FOREIGN,
            ": not authorized": _FOREIGN,
            "invalid token CA hash length": _MALFORMED,
            "invalid token format": _MALFORMED,
            "token CA hash does not match": "the join token belongs to another cluster than this server",
            # A master also answers this while it cannot read the password's Secret (pkg/nodepassword).
            "Node password rejected": (
                "a master rejects this node's password. If that lasts, another machine has joined under this node's "
                "name: delete that node, or rename this machine. After that deletion or a restore, wait ten minutes"
            ),
            "different token": (
                "the cluster's data was written with another token than the one given now: was it rotated? The new one "
                "comes from a running master, or by K3S_TOKEN in k3s.env"
            ),
            "not a member of the etcd cluster": "etcd knows this master by another address",
            "duplicate node name found": (
                "etcd still has a member with this master's name. If this master has lost its data, delete its node "
                "through another master: kubectl delete node NAME. Otherwise rename this machine"
            ),
            "etcd disabled": "the first master was not started with --cluster-init, so no second one can join it",
            "critical configuration value mismatch": (
                "a setting that must be the same on all masters differs from the running masters: compare k3s.args"
            ),
            "is invalid: metadata.name": (
                "Kubernetes rejects the name of this node: letters, digits, - and . only. Rename the machine"
            ),
            '"overlayfs" snapshotter cannot be enabled': (
                "k3s' data directory does not support overlayfs: put it on ext4 or XFS, or set --snapshotter=native in "
                "k3s.args and k3s-agent.args"
            ),
            "must share the same IP version": (
                "--cluster-cidr, --service-cidr and --node-ip must have the same IP families: set both ranges in "
                "k3s.args on every node, workers too"
            ),
            "not run on a host using cgroup v1": (
                "this machine has cgroup v1, which this Kubernetes refuses: boot it with "
                "systemd.unified_cgroup_hierarchy=1"
            ),
        }
    ),
    # K10 is not redacted, so the log still shows that there was a join token.
    join_token=re.compile(r"(?<=K10)[0-9a-f]{8,}::\S+"),
)

# The status cuts a long message after a sentence, and must not show only the advice that deletes data.
_USED_DATABASE = (
    "the external database holds a cluster with another token: to continue it, run kairos restore with its backup, or "
    "set its K3S_TOKEN in k3s.env; for a new cluster, empty the database"
)

DATABASE_JOURNAL = replace(JOURNAL, hopeless=MappingProxyType({**JOURNAL.hopeless, "different token": _USED_DATABASE}))
"""For a server with an external database, which outlives a purge of the machines."""


def last_lines(log: str) -> str:
    """Return what k3s logged just before it ended. The kubelet exits after an error that it does not mark as fatal."""
    own = [line for line in log.splitlines() if _OWN_LINE.search(line)]
    return "\n".join(own[-_LAST_LINES:])
