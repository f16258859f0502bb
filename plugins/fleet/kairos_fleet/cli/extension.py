"""The plugin's parts of `kairos doctor NODE`, `kairos init --from`, and the commands that promote a machine."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kairos_app.api.client import ApiClient
from kairos_core.interfaces.extension import ClusterFileRequest, Extension
from kairos_fleet.client.new_masters import check_new_master


class FleetExtension(Extension):
    """Checks other machines, and reads the copy outside the cluster."""

    def check_machines(self, api: str | None, node: str | None, bundle: Path | None) -> Mapping[str, list[Any]]:
        from kairos_fleet.cli.remote import doctor_nodes  # noqa: PLC0415 - the other command does not need it

        return doctor_nodes(node, bundle, api)

    def check_new_master(self, api: str | None, peer: str, name: str) -> None:
        check_new_master(ApiClient(api), peer, name)

    def fetch_cluster_file(self, request: ClusterFileRequest) -> str:
        from kairos_fleet.cli.offsite_restore import cluster_file  # noqa: PLC0415 - the other command does not need it

        return cluster_file(request)
