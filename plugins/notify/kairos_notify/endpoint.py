"""The exchanges with one destination: messages, the test, and the signs of life."""

from __future__ import annotations

import math
import time
from dataclasses import replace

from kairos_core import JobHost
from kairos_core.cluster.machine_names import safe_name
from kairos_notify import messages
from kairos_notify.chats import chat_of
from kairos_notify.delivery import Answer, perform
from kairos_notify.destinations import Destination, Format
from kairos_notify.messages import Message, Origin
from kairos_notify.quota import Quota, current_delay, read_quota

QUOTA_AGE = 3000.0
"""Seconds after which ntfy is asked for its quota again."""

_DAILY_LIMIT = 42908
"""The code with which ntfy refuses a message over the daily quota."""

_NOT_NTFY = "it does not answer as ntfy does. For another service, add --format json or --format heartbeat"


def network_time(host: JobHost) -> float:
    """Return the Unix time on which most machines agree."""
    return time.time() + host.clock_offset


class Endpoint:
    """A destination with its URL. Nothing else holds the URL."""

    def __init__(self, host: JobHost, destination: Destination, key: bytes) -> None:
        self._host = host
        self._destination = destination
        self._url = destination.url(key)
        self._quota_read = -math.inf
        self.quota = Quota()
        self.delay = destination.silence
        """The seconds after which ntfy reports silence. They are more than the user wants if its quota demands it."""

    @property
    def origin(self) -> Origin:
        me = self._host.me
        return Origin(cluster=me.cluster, sender=safe_name(me.name, me.peer), time=int(network_time(self._host)))

    async def send(self, message: Message) -> Answer:
        """Deliver a message. A heartbeat service gets only the request."""
        request = messages.request_for(replace(self._destination, silence=self.delay), self._url, message, self.origin)
        answer = await perform(request, wants_body=True)
        if self._destination.format is Format.NTFY:
            return replace(answer, reason=_refusal_of_ntfy(answer))
        # A user's own webhook may answer with anything, and so may a heartbeat service that has passed its test.
        is_new_heartbeat = self._destination.format is Format.HEARTBEAT and message.event == "test"
        allows_page = not (is_new_heartbeat or chat_of(self._url))
        return replace(answer, reason=answer.reason or _refusal_in_body(answer, allows_page=allows_page))

    async def test(self) -> tuple[Answer, bool]:
        """Deliver the test message. Also return whether the message about silence is now scheduled."""
        answer = await self.send(messages.first_message(self._destination, self.origin))
        # Before 2.16, ntfy would deliver every scheduled message, since it cannot replace one.
        if answer.reason or not any("sequence_id" in each for each in answer.documents()):
            return answer, False
        if not self._destination.silence:
            return answer, False
        # Status 400 means that the server has no cache, or a shorter limit. After other failures, it is tried again.
        return answer, (await self.beat()).status != 400

    async def beat(self) -> Answer:
        """Give a sign of life: request the URL of a heartbeat, or postpone ntfy's message about silence."""
        await self.update_delay()
        return await self.send(messages.silent_message(self.origin))

    async def update_delay(self) -> None:
        """Fit the delay to ntfy's quota, unless that was done recently."""
        if self._destination.format is not Format.NTFY or time.monotonic() - self._quota_read < QUOTA_AGE:
            return
        answer = await perform(messages.account_request(self._url), wants_body=True)
        if 0 < answer.status < 500 and answer.status != 429:  # a proxy may hide that path permanently
            self._quota_read = time.monotonic()
            self.quota = next(map(read_quota, answer.documents()), Quota())
            self.delay = current_delay(self._destination.silence, self.quota, network_time(self._host))

    async def probe(self) -> Answer:
        """Find out whether the server can be reached. Any status shows that it can."""
        answer = await perform(messages.probe_request(self._url))
        return Answer() if answer.status else answer

    async def scheduled(self) -> tuple[Answer, bool]:
        """Ask ntfy whether the message about silence still waits for its time."""
        answer = await perform(messages.scheduled_request(self._url), wants_body=True)
        sequence = messages.sequence_of(self._destination)
        rows = (each for each in answer.documents() if each.get("event") == "message")
        return answer, any(each.get("sequence_id") == sequence for each in rows)

    async def cancel(self) -> Answer:
        """Cancel the message about silence. If it was delivered, phones remove it."""
        return await perform(messages.cancel_request(self._destination, self._url))


def _refusal_of_ntfy(answer: Answer) -> str:
    """Return why a message has not reached ntfy, or ""."""
    documents = answer.documents()
    if not answer.reason:  # the login page of a proxy or of a hotel's network answers with 200 too
        return "" if any("id" in each for each in documents) else _NOT_NTFY
    if any(each.get("code") == _DAILY_LIMIT for each in documents):
        return "its daily quota of messages is used up (HTTP 429)"
    if answer.status in (400, 404, 405, 415, 422) and not any("http" in each for each in documents):
        return f"{answer.reason}, and {_NOT_NTFY}"
    return answer.reason


def _refusal_in_body(answer: Answer, *, allows_page: bool) -> str:
    """Return why an answer is a failure despite its status, or ""."""
    body = answer.body.lstrip().lower()
    if body.startswith("ok (not found"):  # the hosted Healthchecks
        return "it knows no check with this URL"
    if body.startswith("ok (rate limited"):
        return "it has received too many requests, and has ignored this one"
    if any(each.get("ok") is False for each in answer.documents()):  # Slack's Web API, Telegram and Uptime Kuma
        return "its answer says that the request has failed"
    if body.startswith(("<!doctype html", "<html")) and not allows_page:
        return "it answers with a web page, such as a dashboard or a login page"
    return ""
