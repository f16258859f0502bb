"""The choice of a master, against the fake API server."""

from kairos_engine_kubeadm import endpoint, paths

from kairos_core import Address
from kairos_core.kubernetes.connections import keep_connections
from kairos_core.kubernetes.credentials import parse_kubeconfig
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_testing.k3s import listener
from kairos_testing.k3s.in_process import api_server


async def test_the_probes_of_a_master_share_a_connection_until_it_stops(tmp_path, monkeypatch):
    handshakes = []
    setup = listener._ApiHandler.setup
    monkeypatch.setattr(listener._ApiHandler, "setup", lambda handler: handshakes.append(setup(handler)))
    monkeypatch.setattr(endpoint, "PROBE_TIMEOUT", 60.0)
    disk = Disk(paths.HOME, tmp_path)
    probing = endpoint.ApiEndpoint(disk)
    async with keep_connections():
        with api_server(tmp_path) as kubeconfig:
            server = parse_kubeconfig(kubeconfig)
            master = Address(server.host, server.port)
            disk.write(File(paths.CA_CERTIFICATE, server.authority))
            assert [await probing._is_ready(master) for _ in range(3)] == [True] * 3
        assert not await probing._is_ready(master)
    assert len(handshakes) == 1
