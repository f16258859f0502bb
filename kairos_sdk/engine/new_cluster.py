"""Makes a master set the data and keys of another cluster, or those from before a restore, aside exactly once."""

from __future__ import annotations

import json

from kairos_core.model import NodePlan
from kairos_sdk.service.definition import File, Home
from kairos_sdk.service.installed_files import NEW_CLUSTER, Disk


class NewCluster:
    """Records the last `NodePlan.new_cluster` for which an engine has made room. Calls block, and raise EngineError."""

    def __init__(self, disk: Disk, home: Home) -> None:
        self._disk = disk
        self._file = f"{home.state}/{NEW_CLUSTER}"

    def has_former_data(self, plan: NodePlan) -> bool:
        """Return True if any control plane data on this machine is not that of the plan's cluster, or is outdated."""
        return bool(plan.new_cluster) and self._disk.read(self._file) != json.dumps(plan.new_cluster)

    def begin(self, plan: NodePlan) -> None:
        """Record that the former data is set aside. Call this before Kubernetes starts with the plan."""
        self._disk.write(File(self._file, json.dumps(plan.new_cluster)))
