"""Profiles a data plane without changing its code: Python imports this module first, from PYTHONPATH.

Only in the `kairos_net_vpn.dataplane` process, it wraps the packet path's system calls and ciphers with timers. Time
between two calls is interpreter time, and is attributed to the earlier call. SIGUSR1 writes the results to
$KAIROS_BENCH_PROBE/PID.json.

The overhead, about half a microsecond per call, is measured on an empty function and subtracted. It covers any packet
path that uses `os`, `io.FileIO`, `socket`, `select.poll` and the ciphers of `cryptography`.
"""

from __future__ import annotations

import io
import json
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Callable
from typing import Any

TRIALS = 20_000


class Stopwatch:
    """Measures how often each wrapped function is called and how long it runs, in ns.

    The time that Python spends between two calls is also recorded, for the earlier call.
    """

    def __init__(self) -> None:
        self.stages: dict[str, list[int]] = {}
        self._last = self.stages["start"] = [0, 0, 0]
        self._ended = time.perf_counter_ns()

    def around(self, name: str, call: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a function with a timer."""
        stage = self.stages.setdefault(name, [0, 0, 0])
        clock = time.perf_counter_ns

        def timed(*arguments: Any, **options: Any) -> Any:
            began = clock()
            self._last[2] += began - self._ended
            try:
                return call(*arguments, **options)
            finally:
                self._ended = ended = clock()
                self._last = stage
                stage[0] += 1
                stage[1] += ended - began

        return timed


def own_cost() -> tuple[float, float]:
    """Return the time in ns that the profiler itself adds: inside a timed call, and after that call."""

    def nothing(_: object) -> None:
        return None

    began = time.perf_counter_ns()
    for _ in range(TRIALS):
        nothing(None)
    bare = (time.perf_counter_ns() - began) / TRIALS  # includes the loop, a few ns
    watch = Stopwatch()
    timed = watch.around("nothing", nothing)
    for _ in range(TRIALS):
        timed(None)
    calls, inside, after = watch.stages["nothing"]
    return max(0.0, inside / calls - bare), after / calls


def timed_cipher(watch: Stopwatch, kind: type[Any]) -> type[Any]:
    """Return a cipher class with timed operations."""

    class Timed:
        generate_key = getattr(kind, "generate_key", None)

        def __init__(self, *arguments: Any, **options: Any) -> None:
            self._cipher = kind(*arguments, **options)
            for method, name in (("encrypt", "seal"), ("decrypt", "open")):
                for word in (method, f"{method}_into"):
                    if hasattr(self._cipher, word):
                        setattr(self, word, watch.around(name, getattr(self._cipher, word)))

    return Timed


def timed_file(watch: Stopwatch) -> type[Any]:
    """Return a replacement for io.FileIO that times each read into a buffer."""
    kind = io.FileIO

    class Timed:
        def __init__(self, *arguments: Any, **options: Any) -> None:
            self._file = kind(*arguments, **options)
            self.readinto = watch.around("tun_read", self._file.readinto)

        def __getattr__(self, name: str) -> Any:
            return getattr(self._file, name)

    return Timed


def timed_poll(watch: Stopwatch) -> type[Any]:
    """Return a replacement for select.poll that times each wait."""
    kind = select.poll

    class Timed:
        def __init__(self, *arguments: Any) -> None:
            self._poller = kind(*arguments)
            self.poll = watch.around("wait", self._poller.poll)

        def __getattr__(self, name: str) -> Any:
            return getattr(self._poller, name)

    return Timed


def install(directory: str) -> None:
    """Wrap the data plane's I/O and encryption calls with timers."""
    from cryptography.hazmat.primitives.ciphers import aead
    from kairos_net_vpn.dataplane import confinement

    confinement.shut_files = lambda sources: []  # the probe must be able to write its results
    watch = Stopwatch()
    vars(io)["FileIO"] = timed_file(watch)
    for module, names, stage in (
        (os, ("read", "readv"), "tun_read"),
        (os, ("write", "writev"), "tun_write"),
        (socket.socket, ("send", "sendto", "sendmsg"), "udp_send"),
        (socket.socket, ("recv", "recvfrom", "recvmsg", "recv_into", "recvfrom_into", "recvmsg_into"), "udp_receive"),
    ):
        for name in names:
            setattr(module, name, watch.around(stage, getattr(module, name)))
    for name in ("AESGCM", "ChaCha20Poly1305"):
        setattr(aead, name, timed_cipher(watch, getattr(aead, name)))
    vars(select)["poll"] = timed_poll(watch)
    cost = own_cost()

    def tell(_number: int, _frame: object) -> None:
        document = {"stages": watch.stages, "own_cost": cost, "now": time.perf_counter_ns()}
        new = f"{directory}/{os.getpid()}.new"
        with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
            json.dump(document, file)
        os.replace(new, f"{directory}/{os.getpid()}.json")

    signal.signal(signal.SIGUSR1, tell)


if "kairos_net_vpn.dataplane" in sys.orig_argv and (_directory := os.environ.get("KAIROS_BENCH_PROBE")):
    install(_directory)
