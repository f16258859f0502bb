"""UPnP with routers that behave unlike miniupnpd, which tests/system/sites/test_upnp.py uses."""

import asyncio
import re
from contextlib import closing

import pytest
from kairos_discovery_portmap.messages import InternalPort, Protocol
from kairos_discovery_portmap.upnp import router as router_module
from kairos_discovery_portmap.upnp.child import perform
from kairos_discovery_portmap.upnp.orders import Order, Result

GATEWAY = "127.0.0.1"
OTHER_HOST = "127.0.0.2"
GROUP = "127.0.0.3"  # in place of the multicast group, so that no search leaves this machine
OWN = "192.168.1.2"
PORT = InternalPort(Protocol.UDP, 7373)
ADD = Order(gateway=GATEWAY, own=OWN, add={PORT: 7373})
DELETE = Order(gateway=GATEWAY, own=OWN, delete={PORT: 7373})
GRANTED = Result(host="203.0.113.5", ports={PORT: 7373})

KEY = {"RemoteHost": "string", "ExternalPort": "ui2", "Protocol": "string"}
ENTRY = {
    "InternalPort": "ui2",
    "InternalClient": "string",
    "Enabled": "boolean",
    "PortMappingDescription": "string",
    "LeaseDuration": "ui4",
}
ADDRESS = {"ExternalIPAddress": "string"}
ACTIONS = {
    "AddPortMapping": {"in": KEY | ENTRY},
    "DeletePortMapping": {"in": KEY},
    "GetSpecificPortMappingEntry": {"in": KEY, "out": ENTRY},
    "GetExternalIPAddress": {"out": ADDRESS},
}


def xml(**elements):
    return "".join(f"<{name}>{text}</{name}>" for name, text in elements.items())


def service_description():
    actions = ""
    for action, directions in ACTIONS.items():
        arguments = (
            xml(argument=xml(name=f"New{name}", direction=direction, relatedStateVariable=name))
            for direction, names in directions.items()
            for name in names
        )
        actions += xml(action=xml(name=action, argumentList="".join(arguments)))
    variables = (xml(stateVariable=xml(name=name, dataType=kind)) for name, kind in (KEY | ENTRY | ADDRESS).items())
    tables = xml(actionList=actions, serviceStateTable="".join(variables))
    return f'<scpd xmlns="urn:schemas-upnp-org:service-1-0">{tables}</scpd>'


class Router(asyncio.DatagramProtocol):
    """A router on the loopback interface. Its pages are also served at OTHER_HOST."""

    def __init__(self):
        self.location = self.elsewhere = self.control = ""
        self.links = {"WANIPConnection": GRANTED.host}
        self.pages = {f"/{name}": ("200 OK", service_description()) for name in ("WANIPConnection", "WANPPPConnection")}
        self.refuse = lambda entry: 0
        self.entries = {}
        self.reached = set()

    def connection_made(self, transport):
        self.responder = transport

    def datagram_received(self, data, addr):
        target = re.search(r"\nST:(.*)\r", data.decode())[1]
        self.responder.sendto(f"HTTP/1.1 200 OK\r\nST: {target}\r\nLOCATION: {self.location}\r\n\r\n".encode(), addr)

    async def serve(self, reader, writer):
        with closing(writer):
            self.reached.add(writer.get_extra_info("sockname")[0])
            method, path, _ = (await reader.readuntil(b"\r\n\r\n")).decode().split(" ", 2)
            if method == "POST":
                status, body = self.soap(path[1:], (await reader.readuntil(b"</s:Envelope>")).decode())
            else:
                status, body = ({"/": ("200 OK", self.description())} | self.pages).get(path, ("404 Not Found", ""))
            writer.write(f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())

    def description(self):
        services = ""
        for name in self.links:
            kind = f"urn:schemas-upnp-org:service:{name}:1"
            urls = xml(SCPDURL=f"/{name}", controlURL=f"{self.control}/{name}")
            services += xml(service=xml(serviceType=kind, serviceId=name) + urls)
        return f'<root xmlns="urn:schemas-upnp-org:device-1-0">{xml(device=xml(serviceList=services))}</root>'

    def soap(self, link, request):
        action = re.search(r"<u:(\w+)", request)[1]
        result = self.act(link, action, dict(re.findall(r"<(New\w+)>([^<]*)", request)))
        envelope = '<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body>{}</s:Body></s:Envelope>'
        if isinstance(result, int):
            return "500 Error", envelope.format(f"<s:Fault>{xml(errorCode=result, errorDescription='No')}</s:Fault>")
        return "200 OK", envelope.format(xml(**{f"{action}Response": xml(**result)}))

    def act(self, link, action, arguments):
        if action == "GetExternalIPAddress":
            return {"NewExternalIPAddress": self.links[link]}
        external = int(arguments["NewExternalPort"])
        if action == "GetSpecificPortMappingEntry":
            return self.entries.get(external, 714)
        if action == "DeletePortMapping":
            return {} if self.entries.pop(external, None) else 714
        if code := self.refuse(arguments):
            return code
        self.entries[external] = arguments
        return {}


@pytest.fixture
async def router(monkeypatch):
    udp, router = await asyncio.get_running_loop().create_datagram_endpoint(Router, local_addr=(GATEWAY, 0))
    monkeypatch.setattr(router_module, "SSDP_PORT", udp.get_extra_info("sockname")[1])
    monkeypatch.setattr(router_module, "SSDP_GROUP", GROUP)
    own, other = [await asyncio.start_server(router.serve, host, 0) for host in (GATEWAY, OTHER_HOST)]
    router.location = "http://{}:{}/".format(*own.sockets[0].getsockname())
    router.elsewhere = "http://{}:{}".format(*other.sockets[0].getsockname())
    with closing(udp), closing(own), closing(other):
        yield router


@pytest.mark.parametrize("code", [725, 402])
async def test_a_router_that_refuses_lifetimes_gets_a_permanent_mapping_that_is_deleted_later(router, code):
    router.refuse = lambda entry: code if entry["NewLeaseDuration"] != "0" else 0
    assert await perform(ADD) == GRANTED
    await perform(DELETE)
    assert router.entries == {}


@pytest.mark.parametrize("host", ["", "0.0.0.0", "127.0.0.1", "soon"])
async def test_nothing_is_mapped_without_an_external_address(router, host):
    router.links["WANIPConnection"] = host
    assert "no external address" in (await perform(ADD)).refusal
    assert router.entries == {}


async def test_links_that_are_down_and_services_without_a_description_are_skipped(router):
    router.links = {"Layer3Forwarding": "", "WANIPConnection": "0.0.0.0", "WANPPPConnection": GRANTED.host}
    assert await perform(ADD) == GRANTED


async def test_a_router_that_takes_a_renewal_for_a_conflict_keeps_one_mapping(router):
    router.refuse = lambda entry: 718 if int(entry["NewExternalPort"]) in router.entries else 0
    assert await perform(ADD) == await perform(ADD) == GRANTED
    assert list(router.entries) == [7373]


async def test_another_machines_mapping_stays_and_restarts_do_not_fill_the_table(router):
    await perform(Order(gateway=GATEWAY, own="192.168.1.3", add={PORT: 7373}))
    assert await perform(ADD) == await perform(ADD)
    await perform(DELETE)
    assert [each["NewInternalClient"] for each in router.entries.values()] == ["192.168.1.3", OWN]


async def test_a_port_that_the_user_has_forwarded_is_used_and_never_changed(router):
    entry = {"NewInternalClient": OWN, "NewInternalPort": 7373, "NewEnabled": 1, "NewPortMappingDescription": "mine"}
    router.entries[7373] = entry
    assert await perform(ADD) == GRANTED
    await perform(DELETE)
    assert router.entries == {7373: entry}


async def test_a_refusal_has_the_routers_reason(router):
    router.refuse = lambda entry: 606
    assert (await perform(ADD)).refusal == "UPnP error 606 (No)"


@pytest.mark.parametrize("way", ["location", "login", "control", "redirect"])
async def test_no_request_goes_to_another_host(router, way):
    match way:
        case "location":
            router.location = router.elsewhere
        case "login":
            router.location = router.elsewhere.replace("//", f"//{GATEWAY}@")
        case "control":
            router.control = router.elsewhere
        case "redirect":
            router.pages["/"] = (f"307 Moved\r\nLocation: {router.elsewhere}", "")
    assert (await perform(ADD)).ports == {}
    assert OTHER_HOST not in router.reached


@pytest.mark.parametrize(("source", "result"), [(GATEWAY, GRANTED), (OTHER_HOST, Result())], ids=["gateway", "other"])
async def test_only_the_gateway_may_answer_the_search_but_from_any_port(router, monkeypatch, source, result):
    if source != GATEWAY:
        monkeypatch.setattr(router_module, "SEARCH_WAITS", (0.2,))
    loop = asyncio.get_running_loop()
    router.responder, _ = await loop.create_datagram_endpoint(asyncio.DatagramProtocol, local_addr=(source, 0))
    with closing(router.responder):
        assert await perform(ADD) == result


@pytest.mark.parametrize(
    ("page", "reason"),
    [("<a", "is invalid"), ('<!DOCTYPE a [<!ENTITY b "c">]><a>&b;</a>', "is invalid"), (" " * 300_000, "large")],
    ids=["cut", "entities", "large"],
)
async def test_a_bad_description_is_a_refusal(router, page, reason):
    router.pages["/"] = ("200 OK", page)
    assert reason in (await perform(ADD)).refusal


async def test_a_router_that_hears_only_the_group_is_found_although_another_device_responds_first(router):
    respond = router.datagram_received
    router.datagram_received = lambda *_: None

    class Group(Router):
        def datagram_received(self, data, addr):
            super().datagram_received(data, addr)
            respond(data, addr)

    address = (GROUP, router_module.SSDP_PORT)
    udp, device = await asyncio.get_running_loop().create_datagram_endpoint(Group, local_addr=address)
    device.location = router.elsewhere
    with closing(udp):
        assert await perform(ADD) == GRANTED
    assert router.reached == {GATEWAY}
