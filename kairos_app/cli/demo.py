"""The command `kairos demo`. It runs the demo from the package kairos-testing, or explains how to install that."""

from importlib.util import find_spec

import click

from kairos_app.cli.testkit_hint import missing_kit
from kairos_core.errors import PluginError

if find_spec("kairos_testing") is not None:
    from kairos_testing.demo.command import demo as demo  # noqa: PLC0414 - the command table finds it here
else:

    @click.command(context_settings={"ignore_unknown_options": True, "allow_extra_args": True})
    def demo() -> None:
        """Run a demo cluster in namespaces on this machine. Needs kairos-testing."""
        raise PluginError(missing_kit())
