"""The command `kairos vpn peer add` replaces no guest unasked, and leaves none whose key nobody has."""

import asyncio
import errno
import os
import sys
from ipaddress import IPv4Address, IPv4Network

import pytest
from click.testing import CliRunner
from kairos_net_vpn import approval, commands, guest_output
from kairos_net_vpn.members import qr_codes, wgquick
from kairos_net_vpn.members.admin_requests import AdminRequests, ThisNode

from kairos_app.control.agent_control import as_json
from kairos_core import ControlError, PeerLink
from kairos_testing.networks import SharedLedger

POOL = IPv4Network("10.1.0.0/24")


class Agent:
    """The API of a node, in front of its real handler of requests."""

    def __init__(self, ledger, number):
        address = IPv4Address(f"10.1.0.{number}")
        self.host = ledger.host(number)
        ledger.lease(POOL, address, self.host.identity.peer_id)
        entry = {"key": bytes([number]) * 32, "port": 7000, "address": str(address), "hosts": [f"192.0.2.{number}"]}
        self.host.publish("vpn", entry)
        self.requests = AdminRequests(self.host, ThisNode("kairos0", address, POOL, 7000, 1420, bytes(32)))

    def catch_up(self):
        """A node is always up to date."""

    def get(self, _, topic):
        return as_json(dict(self.host.published(topic)))

    def post(self, request, *_):
        return asyncio.run(self.requests.handle(request))


@pytest.fixture
def ledger():
    return SharedLedger()


@pytest.fixture
def agent(ledger, monkeypatch):
    agent = Agent(ledger, 1)
    monkeypatch.setattr(commands, "ApiClient", lambda _: agent)
    monkeypatch.setattr(approval.Signer, "find", lambda *_: None)
    return agent


def add(*words, answer=None):
    return CliRunner().invoke(commands.add_peer, ["phone", *map(str, words)], input=answer)


def test_a_new_key_for_a_guest_needs_an_answer(agent, tmp_path):
    assert add("--generate-key").exit_code == 0
    first = agent.requests.own_peers()["phone"]

    refused = add("--generate-key", "--output", tmp_path / "phone.conf", answer="n\n")

    assert "choose another name" in str(refused.exception)
    assert agent.requests.own_peers() == {"phone": first}
    assert list(tmp_path.iterdir()) == []
    assert add("--generate-key", answer="y\n").exit_code == 0
    assert agent.requests.own_peers()["phone"].key != first.key


def test_the_same_key_changes_a_guest_without_a_question(agent):
    _, key = wgquick.generate_key()
    assert add("--public-key", key).exit_code == 0
    assert add("--public-key", key, "--allow", "all").exit_code == 0
    assert agent.requests.own_peers()["phone"].access.texts == ["all"]


def test_the_name_of_another_nodes_guest_is_taken_until_that_guest_is_removed(agent, ledger):
    other = Agent(ledger, 2)
    other.post({"peer_add": {"name": "phone", "key": wgquick.generate_key()[1]}})
    assert "already named phone" in add("--generate-key", answer="n\n").output
    peer = other.host.identity.peer_id
    ledger.links[peer] = PeerLink(peer, None, alive=False)
    agent.post({"peer_remove": {"name": "phone"}})
    assert add("--generate-key").exit_code == 0


def test_no_guest_is_added_if_its_file_cannot_be_created(agent, tmp_path):
    result = add("--generate-key", "--output", tmp_path / "missing/phone.conf")
    assert "cannot write" in str(result.exception)
    assert agent.requests.own_peers() == {}


def test_a_new_guest_is_removed_again_if_nobody_reads_its_key(agent, monkeypatch):
    def write(_):
        raise BrokenPipeError(errno.EPIPE, "Broken pipe")

    with monkeypatch.context() as patch:
        patch.setattr(sys.stdout, "write", write)
        with pytest.raises(ControlError, match=r"Broken pipe\. It was not added"):
            commands.add_peer(["phone", "--generate-key"], standalone_mode=False)
    assert agent.requests.own_peers() == {}


def test_a_file_that_is_written_under_sudo_belongs_to_the_calling_user(agent, tmp_path, monkeypatch):
    monkeypatch.setenv("SUDO_UID", "1234")
    file = tmp_path / "phone.conf"
    assert add("--generate-key", "--output", file).stdout == ""
    assert (file.stat().st_uid, file.stat().st_mode & 0o777) == (os.geteuid() or 1234, 0o600)
    assert "PrivateKey = " in file.read_text()


@pytest.mark.parametrize("is_terminal", [True, False])
def test_only_a_terminal_shows_the_qr_code(agent, capsys, monkeypatch, is_terminal):
    private, public = wgquick.generate_key()
    answer = agent.post({"peer_add": {"name": "phone", "key": public}})
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    guest_output.deliver(answer, private, None, as_json=False)
    printed = capsys.readouterr().out
    assert printed.startswith(wgquick.format_file(answer, private))
    assert ("█" in printed) is is_terminal


def test_a_code_that_has_no_room_for_all_nodes_has_the_dns_servers(agent, ledger):
    for number in range(2, 13):
        last = Agent(ledger, number)
    last.host.publish("names", {"guests": True})
    last.host.publish("peers", {"name": "last"})
    private, public = wgquick.generate_key()
    code = qr_codes.encode(agent.post({"peer_add": {"name": "phone", "key": public}}), private)
    assert (len(code.nodes), code.nodes[0]) == (qr_codes.MAX_NODES, "last")
