"""Makes the cluster's applications reachable: by name, with HTTPS, and from a laptop."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module

from kairos_apps.controller_jobs import LoadBalancersJob, ServicePortsJob, ZonesJob
from kairos_apps.job import AppsJob, AppsService
from kairos_core import Job, PeerService, Register, VpnSettings, hookimpl
from kairos_core.interfaces.loss import LossHandler


@hookimpl
def register_job(register: Register[Job]) -> None:
    register("apps", AppsJob, settings=VpnSettings, section="p2p.vpn", needs_root=False)
    register("load-balancers", LoadBalancersJob, settings=VpnSettings, section="p2p.vpn", needs_root=True)
    register("service-ports", ServicePortsJob, settings=VpnSettings, section="p2p.vpn", needs_root=True)
    register("zones", ZonesJob, needs_root=True)


@hookimpl
def register_peer_service(register: Register[PeerService]) -> None:
    register("apps", AppsService)


@hookimpl
def register_routes(register: Register[Sequence[object]]) -> None:
    register("apps", lambda: import_module("kairos_apps.routes").ROUTES)


@hookimpl
def register_commands(register: Register[object]) -> None:
    register("open", lambda: import_module("kairos_apps.opening").open_application)
    register("https", lambda: import_module("kairos_apps.https").group)


@hookimpl
def register_loss_handler(register: Register[LossHandler]) -> None:
    register("apps", lambda: import_module("kairos_apps.loss_handler").HttpsLossHandler())
