"""The messages that a real ntfy delivers to the cluster's owner. These functions raise LabError."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import NamedTuple

from cutting.cluster import Cluster
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.ntfy import Ntfy

TOPIC = "home"

SILENCE = 120
"""Seconds without a sign of life after which ntfy reports the cluster. The default is 40 minutes."""

TIMEOUT = 900.0
"""Seconds to wait for a message. The end of a problem is sent after five minutes."""

_SENDER = re.compile(r"Sent by ([\w-]+)")


class Message(NamedTuple):
    """A message, with the Unix time of its delivery in whole seconds."""

    time: int
    title: str
    text: str
    sender: str


@dataclass(frozen=True, slots=True)
class Phone:
    """A subscriber of the cluster's topic."""

    server: Ntfy

    @classmethod
    async def subscribe(cls, cluster: Cluster) -> Phone:
        """Run ntfy on the laptop, and add it as a destination."""
        server = await Ntfy.start(cluster.laptop.machine)
        await cluster.laptop.sh(f"kairos notify add {server.url}/{TOPIC} --silence-after {SILENCE}s")
        return cls(server)

    async def messages(self, since: float) -> list[Message]:
        """Return the messages since a Unix time, oldest first."""
        found = []
        for each in await self.server.messages(TOPIC):
            sender = _SENDER.search(each["message"])
            found.append(Message(each["time"], each["title"], each["message"], sender[1] if sender else "ntfy"))
        return [each for each in found if each.time >= int(since)]

    async def until_told(self, words: str, since: float) -> Message:
        """Wait for a message with these words, and return it."""

        async def find() -> Message:
            messages = await self.messages(since)
            for message in messages:
                if words in message.title or words in message.text:
                    return message
            raise LabError(f"no message says {words!r}, only: {[each.title for each in messages]}")

        return await eventually(find, TIMEOUT)
