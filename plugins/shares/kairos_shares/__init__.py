"""Shares Kubernetes Services between clusters that use the same network token."""

from kairos_core import Job, Register, VpnSettings, hookimpl
from kairos_shares.job import Shares

__all__ = ["Shares", "register_job"]


@hookimpl
def register_job(register: Register[Job]) -> None:
    register("shares", Shares, settings=VpnSettings, section="p2p.vpn")
