"""The schedules of whole sites on virtual time, with a model of their NATs' ports."""

from dataclasses import replace
from itertools import count, pairwise
from random import Random

import pytest

from kairos_sdk.probing.dialer import BATCH
from kairos_sdk.probing.requests import Offer, Request
from kairos_sdk.probing.schedule import DialSchedule, ListenSchedule
from kairos_sdk.probing.view import View
from kairos_sdk.probing.wire import PORTS, opened_ports

HOME, CARRIER = "203.0.113.1", "203.0.113.2"
AT_HOME = Request(host=HOME)
ASKING = Request(host=CARRIER, is_symmetric=True, wanted=frozenset([HOME]))

NATS = {
    "random": lambda random: (random.choice(PORTS) for _ in count()),
    "counting": lambda random: count(random.randrange(1024, 60000)),
    "counting by two": lambda random: count(random.randrange(1024, 60000), 2),
    "a block of 512": lambda random: (20480 + random.randrange(512) for _ in count()),
}


def view_of(own, others, me=b"me"):
    return View(me=me, own=own, live=others, indirect=frozenset(key for key in others if others[key].host != own.host))


def openings(view_at, seconds):
    """Return the start time of each opening."""
    schedule, started = ListenSchedule(), {}
    for now in range(0, seconds, 2):
        schedule.update(view_at(now), now)
        if schedule.opening:
            started.setdefault(schedule.opening, now)
    return started


def dial(machines, ports, listener_port=40000):
    """Let a site dial one offer. Return the time of each probe, and the number of machines without a path."""
    schedules = {bytes([number]): DialSchedule() for number in range(machines)}
    listener = {b"home": replace(AT_HOME, offer=Offer(CARRIER, listener_port))}
    sent = []
    for now in range(120):
        for me, schedule in list(schedules.items()):
            schedule.update(view_of(ASKING, dict.fromkeys(schedules.keys() - {me}, ASKING) | listener, me), now)
            batch = [next(ports) for _ in range(4 * BATCH) if schedule.next_probe(now)]
            sent += [now] * len(batch)
            if any(port in opened_ports(listener_port) for port in batch):
                del schedules[me]
    return sent, len(schedules)


@pytest.mark.parametrize("nat", NATS)
@pytest.mark.parametrize(("machines", "usual_time"), [(1, 3), (3, 15)])
def test_every_machine_finds_a_path_in_the_first_attempt_despite_packet_loss(nat, machines, usual_time):
    times = []
    for random in map(Random, range(100)):
        ports = (port if random.random() > 0.05 else 0 for port in NATS[nat](random))
        sent, failed = dial(machines, ports, random.choice(PORTS))
        assert not failed
        times.append(sent[-1])
    assert sorted(times)[50] <= usual_time


@pytest.mark.parametrize("machines", [1, 3, 8])
def test_the_limit_on_probes_holds_for_the_whole_site(machines):
    sent, _ = dial(machines, (0 for _ in count()))
    assert 2000 < len(sent) < 2400
    assert all(later - earlier >= 30 for earlier, later in zip(sent, sent[1010:], strict=False))


def test_only_one_machine_of_a_site_listens_and_a_bridge_comes_last():
    site = {b"a": replace(AT_HOME, is_bridge=True), b"b": AT_HOME, b"c": AT_HOME}
    views = [view_of(site[me], {key: site[key] for key in site.keys() - {me}} | {b"van": ASKING}, me) for me in site]
    assert [view.me for view in views if openings(lambda _, view=view: view, 10)] == [b"b"]
    assert view_of(ASKING, site).lacking == {HOME}
    assert not replace(view_of(ASKING, site), indirect=frozenset([b"a", b"c"])).lacking


@pytest.mark.parametrize(
    "view",
    [
        view_of(AT_HOME, {b"van": replace(ASKING, wanted=frozenset())}),
        view_of(replace(AT_HOME, is_symmetric=True), {b"van": ASKING}),
        view_of(AT_HOME, {b"van": ASKING, b"z": replace(AT_HOME, offer=Offer(CARRIER, 4000))}),
        View(me=b"me", own=AT_HOME, live={b"van": ASKING}),
        View(me=b"me", own=AT_HOME, silent_hosts=frozenset([CARRIER])),
    ],
    ids=["not asked", "both symmetric", "a neighbor listens", "direct already", "no request"],
)
def test_no_ports_are_opened_without_need_and_consent(view):
    assert not openings(lambda _: view, 60)


def test_without_a_symmetric_nat_one_side_listens_after_hole_punching_has_had_its_time():
    home, shop = replace(AT_HOME, wanted=frozenset([CARRIER])), replace(ASKING, is_symmetric=False)
    assert [*openings(lambda _: view_of(home, {b"shop": shop}), 60).values()] == [12]
    assert not openings(lambda _: view_of(shop, {b"home": home}), 60)


def test_the_offer_of_a_neighbor_that_does_not_answer_counts_until_its_ports_have_expired():
    view = replace(view_of(AT_HOME, {b"van": ASKING}), listed={b"a": replace(AT_HOME, offer=Offer(CARRIER, 4000))})
    assert [*openings(lambda _: view, 60).values()] == [30]


def test_attempts_back_off_to_one_an_hour():
    view = view_of(AT_HOME, {b"van": ASKING})
    started = openings(lambda _: view, 10200).values()
    assert [later - earlier - 84 for earlier, later in pairwise(started)] == [30, 120, 480, 1800, 3600, 3600]


@pytest.mark.parametrize("change", [{"run": 1}, {"host": "203.0.113.3"}])
def test_a_restart_or_a_new_address_ends_the_back_off(change):
    started = openings(lambda now: view_of(AT_HOME, {b"van": ASKING if now < 500 else replace(ASKING, **change)}), 510)
    assert max(started.values()) == 500


def test_a_dead_site_delays_another_only_until_the_router_has_forgotten_its_ports():
    view = view_of(AT_HOME, {b"dead": replace(ASKING, host="203.0.113.3"), b"van": ASKING})
    started = openings(lambda _: view, 40)
    assert [(each.target, at) for each, at in started.items()] == [("203.0.113.3", 2), (CARRIER, 34)]


@pytest.mark.parametrize(
    ("host", "port"),
    [
        *((host, 4000) for host in ("192.168.1.1", "10.0.0.1", "100.64.0.1", "127.0.0.1", "169.254.1.1", "224.0.0.1")),
        *((host, 4000) for host in ("255.255.255.255", "2001:db8::1", "host.example")),
        *((CARRIER, port) for port in (53, 162, -1, 65536)),
    ],
)
def test_a_request_for_a_private_address_or_a_well_known_port_is_ignored(host, port):
    view = view_of(AT_HOME, {b"evil": replace(ASKING, host=host, offer=Offer(HOME, port))})
    view = replace(view, silent_hosts=frozenset([host]))
    schedule = DialSchedule()
    schedule.update(view, 0)
    assert schedule.next_probe(0) is None
    assert not openings(lambda _: view, 20)


def test_ever_new_forged_requests_cause_at_most_twenty_attempts_in_an_hour():
    def forged(request, now):
        return {b"evil": replace(request, host=f"198.51.100.{now % 251}", run=now)}

    assert 8 <= len(openings(lambda now: view_of(AT_HOME, forged(ASKING, now)), 3600)) <= 20
    schedule, dials = DialSchedule(), set()
    for now in range(3600):
        schedule.update(view_of(ASKING, forged(replace(AT_HOME, offer=Offer(CARRIER, 2000 + now)), now)), now)
        dials.update(schedule.due(now))
    assert 8 <= len(dials) <= 20


def test_a_path_that_does_not_work_is_replaced_twice():
    schedule, found = DialSchedule(), []
    for now in range(60):
        schedule.update(view_of(ASKING, {b"home": replace(AT_HOME, offer=Offer(CARRIER, 4000))}), now)
        if attempt := schedule.next_probe(now):
            schedule.found(attempt, now)
            found.append(now)
    assert found == [0, 8, 16]
