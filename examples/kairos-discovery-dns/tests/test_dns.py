"""The discovery and its command, with dnsmasq on the loopback interface."""

import subprocess
from collections.abc import Iterator

import pytest
from click.testing import CliRunner
from kairos_discovery_dns.command import dns_peers
from kairos_discovery_dns.discovery import DnsDiscovery
from kairos_discovery_dns.records import look_up
from kairos_discovery_dns.settings import DnsSettings

from kairos_core import Address, NetworkError
from kairos_testing.discoveries import check_read_only_discovery
from kairos_testing.ports import free_port

RECORDS = (
    "--host-record=one.lab.test,192.0.2.1,2001:db8::1",
    "--srv-host=_kairos._udp.lab.test,one.lab.test,7000",
    "--srv-host=_kairos._udp.lab.test,refused.example,7000",  # must not hide the other peer
    "--srv-host=_kairos._udp.closed.test",  # the target "." means that there is no such service
)


@pytest.fixture(scope="module")
def server() -> Iterator[str]:
    port = free_port()
    alone = ("--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/test/")
    listening = ("--bind-interfaces", "--listen-address=127.0.0.1", f"--port={port}")
    with subprocess.Popen(["dnsmasq", *alone, *listening, *RECORDS], stderr=subprocess.PIPE, text=True) as process:
        try:
            assert "started" in process.stderr.readline()
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()


@pytest.mark.parametrize(("domain", "port"), [("lab.test", 7000), ("one.lab.test", 7373)], ids=["SRV", "A and AAAA"])
async def test_it_passes_the_conformance_check(server: str, domain: str, port: int) -> None:
    listed = [Address("192.0.2.1", port), Address("2001:db8::1", port)]
    await check_read_only_discovery(lambda: DnsDiscovery(DnsSettings(domain=domain, server=server)), listed)


@pytest.mark.parametrize("domain", ["absent.test", "closed.test"])
async def test_a_domain_may_list_no_peers(server: str, domain: str) -> None:
    assert await look_up(DnsSettings(domain=domain, server=server), 7373) == []


@pytest.mark.parametrize("domain", ["refused.example", "two..dots"])
async def test_a_failed_lookup_names_the_domain(server: str, domain: str) -> None:
    with pytest.raises(NetworkError, match=f"cannot look up {domain}"):
        await look_up(DnsSettings(domain=domain, server=server), 7373)


def test_the_command_lists_the_peers(server: str) -> None:
    listed = subprocess.check_output(["kairos", "dns-peers", "lab.test", "--server", server], text=True)
    assert listed.split() == ["192.0.2.1:7000", "[2001:db8::1]:7000"]


def test_the_command_refuses_an_invalid_server() -> None:
    result = CliRunner().invoke(dns_peers, ["lab.test", "--server", "name:53"])
    assert result.exit_code == 2
    assert "is not IP:PORT" in result.output
