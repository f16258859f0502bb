"""URLs, their keys, and the choice of the senders."""

from dataclasses import replace

import pytest
from click.testing import CliRunner
from kairos_notify.commands import group
from kairos_notify.destinations import Destination, Format, key_for, parse_destinations, seal_key
from kairos_notify.job import NotifyJob, NotifyService
from kairos_notify.senders import MAX_SENDERS, rank, senders_of, topic_of
from kairos_notify.urls import checked_url, recognized_url, url_warnings

from kairos_core import ClusterInfo, ConfigError, Identity, Member
from kairos_testing.jobs import FakeJobHost, check_job
from kairos_testing.peer_services import check_peer_service

URL = "https://ntfy.example/s3cr3t"
IDENTITIES = [Identity(bytes([number]) * 32) for number in range(1, 10)]
PEERS = [each.peer_id for each in IDENTITIES]
KEY = key_for(IDENTITIES[-1], "home", URL)
DESTINATION = Destination.create("phone", Format.NTFY, URL, KEY).with_senders(PEERS[:2], KEY)


async def test_the_job_and_the_service_pass_the_checks():
    await check_job(NotifyJob)
    await check_peer_service(NotifyService)


def test_only_a_sender_can_read_the_url():
    value = DESTINATION.to_value()
    assert "s3cr3t" not in repr(value) + repr(DESTINATION)
    [parsed] = parse_destinations({"phone": value, "later": value | {"format": "mail"}, "odd": 7})
    sealed = parsed.sealed_keys[PEERS[0]]
    assert parsed.url(parsed.open_key(IDENTITIES[0], sealed)) == URL
    assert parsed.open_key(IDENTITIES[2], sealed) is None
    assert parsed.open_key(IDENTITIES[0], seal_key(PEERS[0], bytes(32))) is None


@pytest.mark.parametrize(
    "url",
    [
        "",
        "s3cr3t",
        "ntfy://host/s3cr3t",
        "file:///s3cr3t",
        "https:///s3cr3t",
        "https://user:s3cr3t#1@host/topic",
        "https://user:s3cr3t/x@host/topic",
        "https://[s3cr3t/topic",
        "https://host/s3cr3t\r\nX-Email: a",
        "https://höst/s3cr3t",
        "https://s3cr3t.example/",
        "https://host/s3cr3t.topic",
        pytest.param("https://host/topic?" + "s3cr3t" * 1000, id="long"),
    ],
)
def test_an_invalid_url_is_refused_and_not_repeated(url):
    with pytest.raises(ConfigError) as caught:
        checked_url(url, Format.NTFY)
    assert "s3cr3t" not in str(caught.value)
    assert caught.value.__context__ is None


@pytest.mark.parametrize(
    ("url", "warning"),
    [
        ("https://ntfy.kairos/a", "fails with the cluster"),
        ("https://NTFY.home.KAIROS./a", "fails with the cluster"),
        ("http://127.0.0.1:80/a", "for itself"),
        ("http://ntfy.example/a", "Use https"),
    ],
)
def test_a_poor_destination_gets_a_warning(url, warning):
    assert warning in url_warnings(url)[0]
    assert url_warnings(URL) == url_warnings("http://192.168.1.5/a") == []


def test_the_senders_are_masters_then_other_sites_and_always_include_a_worker():
    nodes = [Member(peer, f"node-{number}") for number, peer in enumerate(PEERS)]
    nodes[7] = replace(nodes[7], site="garage")
    nodes[8] = replace(nodes[8], site="garage")
    assert rank(nodes, {PEERS[3]})[:MAX_SENDERS] == [PEERS[each] for each in (3, 7, 0, 1, 2)]
    assert rank(nodes, PEERS[:5])[:MAX_SENDERS] == [*PEERS[:4], PEERS[7]]


def test_only_the_entries_of_chosen_members_their_successors_and_masters_count(tmp_path):
    host = FakeJobHost(tmp_path)
    chosen, revoked, master, successor, worker = PEERS[:5]
    host.others = [Member(each, cluster="kairos") for each in (chosen, master, worker)]
    host.others.append(Member(successor, cluster="kairos", predecessors=(revoked,)))
    host.cluster = ClusterInfo(id="c", generation=1, masters=frozenset([master]))
    host.topics[topic_of(DESTINATION.id)] = {peer: {} for peer in PEERS}
    assert [each.peer for each in senders_of(host, DESTINATION)] == [chosen, *sorted([master, successor])]


@pytest.mark.parametrize(
    ("path", "chat"),
    [
        ("/services/T0/B0/x", "slack"),
        ("/api/v10/webhooks/1/a-b_c/", "discord"),
        ("/bot1:a-b/sendMessage?chat_id=@a", "telegram"),
        ("/gotify/message?token=A.b", "gotify"),
        ("/message?auth=x", None),
        ("/bot1", None),
    ],
)
def test_a_chat_is_told_from_an_ntfy_topic(path, chat):
    assert recognized_url(f"https://a.invalid{path}\n") == (f"https://a.invalid{path}".rstrip("/"), chat)


@pytest.mark.parametrize("rest", ["", "/sendMessage", "/getUpdates?chat_id=1"])
def test_a_url_of_telegram_that_cannot_send_is_refused(rest):
    with pytest.raises(ConfigError, match="must end with /sendMessage"):
        recognized_url(f"https://a.invalid/bot1:x{rest}")


@pytest.mark.parametrize("url", [URL, "ntfy.example/s3cr3t"])
@pytest.mark.parametrize(
    "line", ["{}", "--{}", "add --format {}", "add --format={}", "add --silence-after {}", "list {}", "remove a {}"]
)
def test_a_usage_error_does_not_repeat_a_url(line, url):
    result = CliRunner().invoke(group, line.format(url).split())
    assert result.exit_code == 2
    assert "kairos notify add URL" in result.output
    assert "s3cr3t" not in result.output
