"""Replaces the clocks, the sources of randomness, and the moments at which garbage is collected."""

from __future__ import annotations

import datetime
import gc
import os
import random
import time
import uuid
import zlib
from typing import Any, Self

from kairos_testing.virtual.system.kernel import EPOCH, kernel, replace, sleep, wait

_GARBAGE_SWITCHES = 20_000
"""Thread switches between two collections of garbage. A lower value needs less memory and more time."""

_collect = gc.collect
_asctime = time.asctime
_gmtime = time.gmtime
_seed = random.Random.seed
_strftime = time.strftime


def monotonic() -> float:
    return kernel.process.monotonic()


def wall() -> float:
    return EPOCH + kernel.now + kernel.process.computer.clock_error


def seed(number: int) -> None:
    """Fix all delays and all random bytes of a run."""
    kernel.delays.seed(f"delays {number}")
    kernel.entropy.seed(f"entropy {number}")
    random.seed(number)


def collect_garbage() -> None:
    """Collect garbage at moments that depend only on the seed. Finalizers close sockets and write logs."""
    while True:
        due = kernel.switches + _GARBAGE_SWITCHES
        while kernel.switches < due:
            if not kernel.has_events():  # this timer would hide the deadlock
                return
            wait(5.0)
        _collect(1)


def hash_in_order(kind: type) -> None:
    """Hash a class's instances by a serial number instead of their address, so that sets of them have a fixed order."""

    def serial(instance: object) -> int:
        try:
            number: int = object.__getattribute__(instance, "_serial")
        except AttributeError:
            number = next(kernel.numbers)
            object.__setattr__(instance, "_serial", number)  # it may be frozen
        return number

    replace(kind, __hash__=serial)


def _clock(number: int) -> float:
    if number == time.CLOCK_REALTIME:
        return wall()
    if number == time.CLOCK_BOOTTIME:
        return kernel.now - kernel.process.computer.booted
    return monotonic()


def _calendar(seconds: float | None = None) -> time.struct_time:
    return _gmtime(wall() if seconds is None else seconds)


class _AnyDatetime(type):
    """Makes the dates that native libraries return count as instances of the replacement."""

    def __instancecheck__(cls, value: object) -> bool:
        return isinstance(value, cls.__mro__[1])


class _Datetime(datetime.datetime, metaclass=_AnyDatetime):
    __slots__ = ()

    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> Self:
        return cls.fromtimestamp(wall(), tz)

    @classmethod
    def utcnow(cls) -> Self:
        return cls.now(datetime.UTC).replace(tzinfo=None)


def _seed_generator(generator: random.Random, a: Any = None, version: int = 2) -> None:
    """`Random.seed`, which would ask the real system for a missing seed."""
    _seed(generator, kernel.entropy.randbytes(32) if a is None else a, version)


def _nothing(*_: Any) -> int:
    return 0


def install() -> None:
    replace(
        time,
        time=wall,
        time_ns=lambda: int(wall() * 1e9),
        monotonic=monotonic,
        monotonic_ns=lambda: int(monotonic() * 1e9),
        perf_counter=monotonic,
        perf_counter_ns=lambda: int(monotonic() * 1e9),
        clock_gettime=_clock,
        clock_gettime_ns=lambda number: int(_clock(number) * 1e9),
        process_time=_nothing,
        process_time_ns=_nothing,
        thread_time=_nothing,
        thread_time_ns=_nothing,
        sleep=sleep,
        gmtime=_calendar,
        localtime=_calendar,
        asctime=lambda moment=None: _asctime(moment or _calendar()),
        ctime=lambda seconds=None: _asctime(_calendar(seconds)),
        strftime=lambda pattern, moment=None: _strftime(pattern, moment or _calendar()),
    )
    replace(datetime, datetime=_Datetime)
    replace(
        os,
        urandom=kernel.entropy.randbytes,
        getrandom=lambda size, flags=0: kernel.entropy.randbytes(size),
        times=lambda: os.times_result((0.0, 0.0, 0.0, 0.0, monotonic())),
    )
    replace(random.Random, seed=_seed_generator)
    replace(uuid, getnode=lambda: zlib.crc32(kernel.process.computer.name.encode()))
    gc.disable()
    replace(gc, enable=_nothing, freeze=_nothing, collect=_nothing)
