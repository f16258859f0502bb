"""The plugin's settings."""

from ipaddress import ip_address

from kairos_core import Address, Settings, setting


class DnsSettings(Settings):
    """The section `p2p.dns_discovery`."""

    domain: str = setting(default="", description="The domain with the records. Without one, nothing is looked up.")
    server: str = setting(default="", description="A DNS server as IP:PORT. The default is the machine's.")

    def __post_init__(self) -> None:
        if not self.server:
            return
        try:
            ip_address(Address.parse(self.server).host)
        except ValueError:
            raise ValueError(f"the server {self.server!r} is not IP:PORT (example: 192.0.2.1:53)") from None
