"""Runs the `kairos` command as `python -m kairos_core.cli`."""

from kairos_core.cli import main

main()
