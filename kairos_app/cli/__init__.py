"""The command line. It exits with 1 and a one-line error on failure, and with 2 for an invalid flag or argument.

The subpackages have the commands, by subject, and `command_table` names the module of each. Most modules directly in
this package are what commands share, also those of plugins.
"""

from __future__ import annotations

import atexit
import errno
import gc
import io
import os
import sys

import click

from kairos_app.cli.group import LazyGroup
from kairos_app.cli.interruption import interrupt_on_termination
from kairos_app.cli.options import cluster_option
from kairos_app.cli.output import printable
from kairos_core.version import __version__

_GC_THRESHOLD = 30_000
"""New objects between two collections, instead of 2,000. A higher value keeps more garbage in a long command."""


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("-v", "--verbose", is_flag=True, help="Print a traceback for errors.")
@cluster_option
@click.version_option(__version__, prog_name="kairos")
def kairos(verbose: bool) -> None:
    """One shared token on every machine, and a Kubernetes cluster grows by itself."""


def run_as_program() -> None:
    """Run `main` in a process of its own. The garbage collector would add a quarter to the time of a short command.

    Most objects are modules and classes, which live until the exit. An agent manages its memory by itself.
    """
    if "start" not in sys.argv:
        gc.set_threshold(_GC_THRESHOLD)
        atexit.register(gc.freeze)
    main()


def main() -> None:
    """Run the `kairos` command."""
    if sys.platform == "win32":  # files and pipes would get the legacy code page, which lacks most characters
        for stream in (sys.stdin, sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors=stream.errors)
    interrupt_on_termination()
    try:
        kairos(prog_name="kairos")
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        _discard_unwritable_output()
        target = f" to {printable(error.filename)}" if error.filename else ""
        sys.exit(f"Error: cannot write{target}: {error.strerror}. Free some space, and run the command again")


def _discard_unwritable_output() -> None:
    """Keep Python from reporting a full disk again, when it flushes the standard output at exit."""
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
