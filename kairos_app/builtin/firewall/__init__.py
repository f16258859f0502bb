"""The built-in plugin `firewall`: with `p2p.vpn.firewall`, it closes Kubernetes' ports to everything but the VPN."""

from kairos_app.builtin.firewall.job import PortFilterJob
from kairos_core import Job, Register, hookimpl


@hookimpl
def register_job(register: Register[Job]) -> None:
    register("p2p.vpn.firewall", PortFilterJob, essential=True)
