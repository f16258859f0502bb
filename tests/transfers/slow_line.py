"""A slow line between the sites of fake job hosts. Use it with `virtual_clock`."""

import asyncio
import math
import time
from dataclasses import replace

from kairos_core import TransportError


class SlowLine:
    """Slows the answers from another site to `rate` bytes per second, and counts them in `carried`."""

    def __init__(self, hosts):
        self.rate = 20_000
        self.carried = 0
        self._hosts = {host.me.peer: host for host in hosts}
        self._back_at = dict.fromkeys(self._hosts, 0)
        for host in hosts:
            self._attach(host)

    async def cut_after(self, size):
        while self.carried < size:  # noqa: ASYNC110
            await asyncio.sleep(1)
        self._back_at = dict.fromkeys(self._hosts, math.inf)
        self._wake()

    def restore(self, last=None):
        """End the outage. The host `last` needs 20 s longer to connect again."""
        self._back_at = {peer: time.monotonic() + 20 * (host is last) for peer, host in self._hosts.items()}
        self._wake()
        asyncio.get_running_loop().call_later(21, self._wake)

    def _wake(self):
        for host in self._hosts.values():
            host.wake()

    def _is_far(self, host, peer):
        return peer in self._hosts and self._hosts[peer].me.site != host.me.site

    def _is_cut(self, host, peer):
        return self._is_far(host, peer) and time.monotonic() < max(self._back_at[peer], self._back_at[host.me.peer])

    def _require_line(self, host, peer):
        if self._is_cut(host, peer):
            raise TransportError("the line is down")

    def _attach(self, host):
        members = host.members
        open_stream = host.open_stream

        async def open_slow_stream(peer, service):
            await asyncio.sleep(0.1)  # the handshake
            self._require_line(host, peer)
            stream = await open_stream(peer, service)
            if self._is_far(host, peer):
                self._slow_down(host, stream)
            return stream

        host.open_stream = open_slow_stream
        host.members = lambda: [replace(it, alive=it.alive and not self._is_cut(host, it.peer)) for it in members()]

    def _slow_down(self, host, stream):
        receive = stream.receive

        async def receive_slowly():
            message = await receive()
            for offset in range(0, len(message), self.rate):
                size = min(self.rate, len(message) - offset)
                await asyncio.sleep(size / self.rate)
                self._require_line(host, stream.peer)
                self.carried += size
            return message

        stream.receive = receive_slowly
