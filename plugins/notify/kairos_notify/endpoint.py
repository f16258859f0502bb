"""The exchanges with one destination: messages, the test, and the signs of life."""

from __future__ import annotations

import time
from dataclasses import replace

from kairos_core import JobHost, safe_name
from kairos_notify import messages
from kairos_notify.delivery import Answer, perform
from kairos_notify.destinations import Destination, Format
from kairos_notify.messages import Message, Origin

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

    @property
    def origin(self) -> Origin:
        me = self._host.me
        return Origin(cluster=me.cluster, sender=safe_name(me.name, me.peer), time=int(network_time(self._host)))

    async def send(self, message: Message) -> Answer:
        """Deliver a message. A heartbeat service gets only the request."""
        is_ntfy = self._destination.format is Format.NTFY
        request = messages.request_for(self._destination, self._url, message, self.origin)
        answer = await perform(request, wants_body=is_ntfy)
        # The login page of a proxy or of a hotel's network answers with 200 too.
        if is_ntfy and not answer.reason and not any("id" in each for each in answer.documents()):
            return replace(answer, reason=_NOT_NTFY)
        return answer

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
        return await self.send(messages.silent_message(self.origin))

    async def scheduled(self) -> tuple[Answer, bool]:
        """Ask ntfy whether the message about silence still waits for its time."""
        answer = await perform(messages.scheduled_request(self._url), wants_body=True)
        sequence = messages.sequence_of(self._destination)
        rows = (each for each in answer.documents() if each.get("event") == "message")
        return answer, any(each.get("sequence_id") == sequence for each in rows)

    async def cancel(self) -> Answer:
        """Cancel the message about silence."""
        return await perform(messages.cancel_request(self._destination, self._url))
