"""The built-in plugin `firewall`, which closes the ports of Kubernetes and of its applications outside the VPN."""

from kairos_app.builtin.firewall.job import PortFilterJob
from kairos_core import Job, Register, hookimpl
from kairos_sdk.firewall.settings import SECTION, AppSettings, OpenPorts


@hookimpl
def register_job(register: Register[Job]) -> None:
    register("p2p.vpn.firewall", PortFilterJob, settings={"p2p.apps": AppSettings, SECTION: OpenPorts}, essential=True)
