"""The wording of messages, and their form for each chat."""

import json
import re
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_notify.decisions import Update
from kairos_notify.destinations import Destination, Format
from kairos_notify.effects import effects_in, effects_of
from kairos_notify.messages import Origin, message_of, request_for
from kairos_notify.periods import Period, Periods
from kairos_notify.problems import CUT_OFF, OFFLINE, Problem, read_problem
from kairos_notify.quota import MAX_DELAY, current_delay, read_quota
from kairos_notify.records import Record, Told
from kairos_notify.samples import Machine, Sample
from kairos_notify.tracker import Track
from kairos_notify.wording import Background

from kairos_core.model import Cause, FindingKind
from kairos_sdk.kubernetes.pods import read_pod

NOW = 1800000000  # 08:00 UTC
ORIGIN = Origin(cluster="home", sender="node-1", time=NOW)
SAMPLE = Sample(machines={each: Machine(peer=each, name=f"node-{each}") for each in "123"})
LOST = Problem(code=OFFLINE, subject="node-3", peer="3", machine="node-3", remedy="restart it")
SHOP = Problem(code="down", subject="shop.kairos", message="shop.kairos is down: no pod is ready")

SLACK = "https://chat.invalid/services/T0/B0/x"
DISCORD = "https://chat.invalid/api/webhooks/1/x?thread_id=7"
TELEGRAM = "https://chat.invalid/bot1:x/sendMessage?chat_id=-42"
GOTIFY = "https://chat.invalid/gotify/message?token=x"


def test_a_loss_has_a_short_title_then_the_effect_the_time_what_has_moved_and_the_fix():
    third = replace(LOST, message="node-2 and node-3 do not answer, so the cluster has no master")
    second = replace(third, subject="node-2", peer="2", machine="node-2")
    effects = {"2": [("moved", "kube-system/dns")], "3": [("moved", "web/shop"), ("stopped", "web/db")]}
    background = Background(periods={second.key: Period(NOW - 180)}, effects=effects)
    message = message_of(Update(opened=(Told(second), Told(third))), SAMPLE, ORIGIN, background)
    assert message.title == "home: node-2 and node-3 do not answer"
    assert message.text.splitlines()[:5] == [
        "The cluster has no master",
        "Since 07:57 UTC (3 min).",
        "Stopped: web/db",
        "Moved: web/shop, kube-system/dns",
        "To fix it: restart it",
    ]
    assert [each["text"] for each in message.problems] == [third.message] * 2


@pytest.mark.parametrize(
    "problem",
    [
        Problem(code="failed", subject="node-3", declared=FindingKind("failed", cause=Cause.ANY_PROBLEM)),
        Problem(code=CUT_OFF, subject="node-1", peer="1", machine="node-1"),
    ],
)
def test_a_failed_kubernetes_and_a_master_that_is_left_alone_also_say_what_has_moved(problem):
    sample = Sample(machines={"3": Machine(peer="3", name="node-3", state="unknown")})
    background = Background(effects={"3": [("moved", "web/shop")]})
    assert "Moved: web/shop" in message_of(Update(opened=(Told(problem),)), sample, ORIGIN, background).text


def test_only_a_problem_that_keeps_coming_back_dates_from_its_first_occurrence():
    periods = Periods()
    for count, began in enumerate([NOW, NOW + 600, NOW]):
        periods.observe({SHOP.key: Track(problem=SHOP, is_present=True, earlier_count=count)}, [], NOW + 600 * count)
        assert periods.known[SHOP.key].began == began


def test_late_good_news_says_when_the_problem_was():
    update = Update(resolved=(Told(SHOP),), missed=frozenset([SHOP.key]))
    background = Background(periods={SHOP.key: Period(NOW - 7200, NOW - 4500)})
    message = message_of(update, SAMPLE, ORIGIN, background)
    assert message.title == "home: shop.kairos is OK again"
    assert "lasted 45 min, and ended at 06:45 UTC (75 min ago)" in message.text


@pytest.mark.parametrize(("name", "news"), [("node-3", "was replaced"), ("node-4", "was removed from the cluster")])
def test_a_lost_machine_whose_name_another_has_taken_was_replaced(name, news):
    sample = Sample(machines={"4": Machine(peer="4", name=name)})
    assert message_of(Update(resolved=(Told(LOST),)), sample, ORIGIN).title == f"home: node-3 {news}"


def test_a_subject_with_another_problem_is_not_called_ok():
    other = replace(SHOP, code="other")
    message = message_of(Update(resolved=(Told(SHOP),)), Sample(problems={other.key: other}), ORIGIN)
    assert message.title == "home: a problem is resolved"


def test_the_start_of_a_problem_is_taken_only_from_a_current_entry():
    record = Record(versions={"a": 2}, open=(Told(SHOP),))
    older = replace(record, versions={"a": 1})
    periods = Periods()
    periods.follow(record, [record.to_entry(), older.to_entry() | {"since": [5]}, record.to_entry() | {"since": [9]}])
    assert periods.since(record) == [9]


def pod(name, node, *, kind="ReplicaSet", is_deleted=False):
    owner = {"apiVersion": "apps/v1", "kind": kind, "name": name + "-h" * (kind == "ReplicaSet"), "controller": True}
    metadata = {"namespace": "a", "name": name, "labels": {"pod-template-hash": "h"}, "ownerReferences": [owner]}
    status = {"conditions": [{"type": "Ready", "status": str(bool(node))}]}
    record = read_pod({"metadata": metadata, "spec": {"nodeName": node}, "status": status})
    return replace(record, is_terminating=is_deleted)


@pytest.mark.parametrize(
    ("pods", "effects"),
    [
        ([pod("x", "lost", is_deleted=True), pod("x", "live")], ["moved"]),
        ([pod("x", "lost", is_deleted=True), pod("x", "")], ["stopped"]),
        ([pod("x", "lost", is_deleted=True), pod("x", "also-lost")], ["stopped"]),
        ([pod("x", "lost", is_deleted=True), pod("x", "live"), pod("x", "")], ["reduced"]),
        ([pod("x", "lost"), pod("x", "live")], ["reduced"]),
        ([pod("x", "lost", kind="StatefulSet", is_deleted=True), pod("x", "live", kind="StatefulSet")], ["reduced"]),
        ([pod("x", "lost", kind="DaemonSet"), pod("y", "live")], []),
    ],
)
def test_a_workload_has_moved_only_if_its_new_pod_is_ready(pods, effects):
    assert list(effects_of("lost", pods, [], ["lost", "also-lost"])) == [(each, "a/x") for each in effects]


VALUES = st.recursive(st.none() | st.integers() | st.text(max_size=3) | st.just("moved"), st.lists, max_leaves=6)


@given(VALUES, VALUES)
def test_any_answer_of_a_master_a_sender_or_ntfy_can_be_used(first, second):
    record = Record(open=(Told(LOST),))
    periods = Periods()
    periods.follow(record, [record.to_entry() | {"since": first}])
    background = Background(periods=periods.known, effects={"3": list(effects_in(second))})
    text = message_of(Update(opened=record.open), SAMPLE, ORIGIN, background).text
    assert all(line.isprintable() for line in text.split("\n"))
    quota = read_quota({"limits": {"messages": first}, "stats": {"messages_remaining": second}})
    assert 600 <= current_delay(600, quota, NOW) <= MAX_DELAY


def posted(url, text, count=1):
    update = Update(opened=tuple(Told(read_problem("a", str(each), text, f"{each} {text}")) for each in range(count)))
    destination = Destination.create("chat", Format.JSON, url, bytes(32))
    request = request_for(destination, url, message_of(update, SAMPLE, ORIGIN), ORIGIN)
    return request.url, json.loads(request.body)


@pytest.mark.parametrize("url", [SLACK, DISCORD, TELEGRAM, GOTIFY, "https://hook.invalid"])
def test_a_worker_mentions_nobody_and_the_released_fields_stay(url):
    _, document = posted(url, "<!channel> <@U1> <@&2> x@everyone @@here _@owner ssh pi@node-3")
    assert not re.search(r"<[!@]|@(everyone|here|owner)", json.dumps(document))
    assert "ssh pi@node-3" in document["text"]
    assert document.keys() >= {"version", "event", "cluster", "sender", "time", "title", "text", "problems"}


def test_slack_gets_no_link_with_a_false_label():
    assert "&lt;https://a.invalid|b&gt; &amp;" in posted(SLACK, "<https://a.invalid|b> &")[1]["text"]


def test_discord_gets_at_most_2000_characters_in_its_thread_and_must_confirm_them():
    url, document = posted(DISCORD, "a_*" * 200, count=22)
    assert url == f"{DISCORD}&wait=true"
    assert document["content"].startswith(r"home: a\_\*")
    assert len(document["content"]) == 2000
    assert document["allowed_mentions"] == {"parse": []}


def test_telegram_gets_plain_text_even_with_the_url_of_an_example():
    url, document = posted(f"{TELEGRAM}&text=hello&parse_mode=MarkdownV2", "node-3 (a_b) <c>")
    assert url == TELEGRAM
    assert document["text"].startswith("home: node-3 (a_b) <c>\n")


def test_gotify_gets_an_alarm_with_a_priority_that_a_phone_shows():
    _, document = posted(GOTIFY, SHOP.message)
    assert (document["title"], document["priority"]) == ("home: shop.kairos is down", 8)
    assert document["message"].startswith("No pod is ready\n")
