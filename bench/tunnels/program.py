"""Signal and error handling for the benchmarks that create network devices."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Coroutine
from typing import Any

import click

from kairos_core.errors import KairosError


def tell(line: str) -> None:
    """Print a progress line."""
    click.echo(line, err=True)


def run_to_the_end[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine. Clean up and exit with 130 on Ctrl-C or 143 on SIGTERM. Print a KairosError as one line.

    Both signals get handlers, because a background job may start with SIGINT ignored.
    """
    caught: list[signal.Signals] = []

    async def interruptible() -> T:
        task = asyncio.current_task()
        assert task is not None

        def stop(number: signal.Signals) -> None:
            caught.append(number)
            task.cancel()

        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, stop, number)
        return await work

    if os.geteuid() != 0:
        work.close()
        raise click.ClickException("this benchmark needs root to create network devices. Run: sudo ./run bench NAME")
    try:
        return asyncio.run(interruptible())
    except KairosError as error:
        raise click.ClickException(str(error)) from error
    except KeyboardInterrupt:  # before the handlers were installed
        sys.exit(128 + signal.SIGINT)
    except asyncio.CancelledError:
        if not caught:
            raise
        sys.exit(128 + caught[0])
