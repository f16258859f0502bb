"""Where a probe goes, and what it makes of the answers of real servers on the loopback interface."""

import asyncio
import random
import re
import ssl
from contextlib import closing, suppress
from dataclasses import replace

import pytest
from kairos_apps import prober, probes
from kairos_apps.backends import Port, Service
from kairos_apps.listing import WORKLOAD_HEALTH
from kairos_apps.prober import Prober
from kairos_apps.probes import NO_ANSWER, Outcome, Probe, ProbeClient, Reach, destinations, node_addresses, probe_of
from kairos_apps.report import PathReport, Report, State
from kairos_apps.states import HostState

from kairos_core import ClusterInfo, Member, PeerId, Role, SecretStr
from kairos_testing.jobs import FakeJobHost
from kairos_testing.k3s.authority import issue, new_authority
from kairos_testing.ports import free_port
from tests.kubernetes.fake_cluster import until

SHOP = HostState(host="shop.example.org", kind="Ingress", namespace="default", name="shop")
READY = Report(host=SHOP.host, state=State.READY)


def member(number, address, **fields):
    return replace(Member(PeerId(bytes([number]) * 32), f"n{number}", "kairos", address, role=Role.WORKER), **fields)


def test_only_the_online_nodes_of_this_cluster_are_destinations():
    others = [
        member(2, "10.1.0.2"),
        member(3, "10.1.0.3", alive=False),
        member(4, "10.1.0.4", cluster="other"),
        member(5, "10.1.0.5", role=None),
        member(6, "169.254.0.6"),
        member(7, "127.0.0.7"),
    ]
    probe = Probe(host=SHOP.host, addresses=("192.0.2.1", *(each.address for each in others)))
    assert destinations(probe, "http", node_addresses(member(1, "10.1.0.1"), others)) == [("10.1.0.2", 80)]
    assert node_addresses(member(1, "10.1.0.1", is_in_vpn=True), others) == ["10.1.0.1"], "the others have no lease"


def test_a_controller_with_another_address_is_reached_at_its_node_port():
    controller = Service((Port("web", 80, 8000, 30080),), {}, "", ("192.0.2.1",))
    probe = probe_of(replace(SHOP, addresses=controller.addresses), READY, [controller])
    assert destinations(probe, "http", ["10.1.0.1", "10.1.0.2"]) == [("10.1.0.1", 30080)]


def test_the_page_is_the_annotated_path_or_the_shortest_one_that_has_a_pod():
    paths = PathReport("/", "", State.STOPPED), PathReport("/api(/.*)", "", State.READY)
    assert probe_of(SHOP, replace(READY, paths=paths), ()).path == "/api"
    assert probe_of(replace(SHOP, probe="/healthz?a=1"), READY, ()).path == "/healthz?a=1"
    assert probe_of(replace(SHOP, host="*.example.org"), READY, ()).host == "kairos-probe.example.org"
    assert probe_of(replace(SHOP, probe="false"), READY, ()) is None
    for state in (State.STOPPED, State.STARTING, State.DOWN, State.IGNORED):
        assert probe_of(SHOP, replace(READY, state=state), ()) is None


def test_no_annotation_can_add_to_the_request():
    generator = random.Random(1)
    for _ in range(500):
        text = "".join(generator.choices(["/", "http://a", " ", "\r\n", "\0", "é", "\ud800", "#", "%"], k=6))
        assert re.fullmatch("/[!-~]*", probe_of(replace(SHOP, probe=text), READY, ()).path)


class Controller:
    """Answers with the status for the method or the scheme, and an endless body. For None, it hangs up."""

    def __init__(self):
        self.statuses = {"http": 200, "https": 404}
        self.shared_status = None  # for the requests on a shared connection
        self.requests = []
        self.server_names = []
        self.connections = 0

    async def serve(self, reader, writer):
        scheme = "https" if writer.get_extra_info("ssl_object") else "http"
        self.connections += 1
        with suppress(OSError, EOFError):
            while (head := await reader.readuntil(b"\r\n\r\n")) and self.shared_status and b"keep-alive" in head:
                writer.write(b"HTTP/1.1 %d X\r\nContent-Length: 5\r\n\r\n" % self.shared_status)
            method, path, _, _, host, *_ = head.decode().split()
            self.requests.append(f"{method} {scheme}://{host}{path}")
            status = self.statuses.get(method, self.statuses[scheme])
            if status:
                writer.write(f"HTTP/1.1 {status} X\r\nLocation: /elsewhere\r\n\r\n{'x' * 100_000}".encode())
            if status is not None:
                await reader.read()
        writer.transport.abort()
        self.connections -= 1


@pytest.fixture
async def controller(tmp_path):
    made = Controller()
    issue(new_authority("ca"), "web", "test", ["default.example"]).save(tmp_path, "web")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "web.crt", tmp_path / "web.key")
    context.sni_callback = lambda _socket, name, _context: made.server_names.append(name)
    async with (
        await asyncio.start_server(made.serve, "127.0.0.1") as plain,
        await asyncio.start_server(made.serve, "127.0.0.1", ssl=context) as secure,
    ):
        ports = (80, plain.sockets[0].getsockname()[1]), (443, secure.sockets[0].getsockname()[1])
        made.probe = Probe(host=SHOP.host, node_ports=ports)
        yield made
        await until(lambda: not made.connections)


async def request(controller):
    client = ProbeClient()
    client.nodes = ["127.0.0.1"]
    return await client.request(controller.probe, "GET", "http")


@pytest.mark.parametrize("status", [200, 401, 405, 500, 501, 502, 503, 504])
async def test_only_the_status_of_an_endless_response_counts(controller, status):
    controller.statuses["http"] = status
    assert (await request(controller)).is_failure == (status >= 502)
    assert controller.requests == ["GET http://shop.example.org/"]


@pytest.mark.parametrize("status", [301, 404, None])
async def test_a_host_that_needs_https_is_asked_by_its_name_and_no_redirect_is_followed(controller, status):
    controller.statuses = {"http": status, "https": 502}
    assert await request(controller) == ("https", 502)
    assert controller.requests == ["GET http://shop.example.org/", "GET https://shop.example.org/"]
    assert controller.server_names == [SHOP.host]


async def test_silence_is_a_failure_but_a_refusal_has_no_result(controller, monkeypatch):
    controller.statuses = {"http": None, "https": None}
    assert await request(controller) is None
    monkeypatch.setattr(probes, "ANSWER_TIMEOUT", 0.1)
    controller.statuses["http"] = NO_ANSWER
    assert (await request(controller)).is_failure


async def test_a_controller_that_hangs_up_is_there_and_a_closed_port_counts_only_on_a_listed_node(
    controller, monkeypatch
):
    client = ProbeClient()
    client.nodes = ["127.0.0.1"]
    controller.statuses = {"http": None, "https": None}
    assert await client.reach(controller.probe) is Reach.OPEN
    monkeypatch.setattr(probes, "PORTS", {"http": free_port(), "https": free_port()})
    assert await client.reach(Probe(host=SHOP.host, addresses=("127.0.0.1",))) is Reach.REFUSED
    assert await client.reach(Probe(host=SHOP.host)) is Reach.UNTESTED


async def test_working_hosts_share_one_connection_that_names_no_server(controller):
    controller.shared_status = 200
    with closing(ProbeClient()) as client:
        client.nodes = ["127.0.0.1"]
        for host in ("a.example", "b.example"):
            assert await client.is_unchanged(replace(controller.probe, host=host), Outcome("https", 200))
        controller.shared_status = 502
        assert not await client.is_unchanged(controller.probe, Outcome("https", 200))
    assert controller.server_names == [None]


FIRST = member(1, "127.0.0.1", alive=False)


@pytest.fixture
async def master(tmp_path, monkeypatch, controller):
    """The second of two masters, while the first is offline. `news` has the number of requests at each change."""
    for name in ("FIRST_DELAY", "RETRY", "MAX_INTERVAL"):
        monkeypatch.setattr(prober, name, 0.02)
    host = FakeJobHost(tmp_path)
    host.me = member(2, "127.0.0.1")
    host.others = [FIRST]
    host.kubeconfig = SecretStr("ready")
    host.cluster = ClusterInfo(id="c", generation=0, masters=frozenset({FIRST.peer, host.me.peer}))
    host.news = []

    def note_failure(name):
        failure = host.prober.failure_of(name)
        if failure != (host.news[-1][1] if host.news else ""):
            host.news.append((len(controller.requests), failure))

    host.prober = Prober(host, note_failure)
    task = asyncio.create_task(host.prober.run())
    yield host
    host.prober.want(SHOP.host, None)
    await until(lambda: not any("Prober._probe" in repr(each) for each in asyncio.all_tasks()))
    task.cancel()
    await asyncio.wait([task])


async def test_an_outage_begins_with_the_third_failure_and_ends_with_the_first_answer(controller, master):
    controller.statuses["http"] = 503
    master.prober.want(SHOP.host, replace(controller.probe, path="/up?token=secret"))
    await until(lambda: master.news)
    assert master.news == [(4, "its page /up answers with the status 503")]
    assert [each.split()[0] for each in controller.requests[:4]] == ["HEAD", "HEAD", "HEAD", "GET"]
    controller.statuses["http"] = 200
    await until(lambda: not master.prober.failure_of(SHOP.host))


async def test_an_application_that_fails_only_for_head_has_no_outage(controller, master):
    controller.statuses["HEAD"] = 502
    master.prober.want(SHOP.host, controller.probe)
    await until(lambda: len(controller.requests) > 8)
    assert master.news == []


async def test_a_controller_that_refuses_shared_connections_hides_no_outage(controller, master):
    controller.shared_status = 421
    master.prober.want(SHOP.host, controller.probe)
    await until(lambda: len(controller.requests) > 3)
    assert master.news == []
    controller.statuses["http"] = 502
    await until(lambda: master.news)


async def test_only_the_acting_master_probes_and_it_continues_the_outages_of_the_last_one(controller, master):
    controller.statuses["http"] = 502
    master.prober.want(SHOP.host, controller.probe)
    await until(lambda: master.news)
    master.others = [replace(FIRST, alive=True)]
    await until(lambda: len(master.news) == 2)
    master.topics[WORKLOAD_HEALTH] = {FIRST.peer: {"hosts": [[SHOP.host, "down", "", ""]]}}
    master.others = [FIRST]
    master.wake()
    await until(lambda: len(master.news) == 3)
    assert master.news[2][0] - master.news[1][0] < 4, "a new outage takes four requests"
