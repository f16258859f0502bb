"""Runs the `kairos` command as `python -m kairos_core.cli`."""

from kairos_app.cli import main

main()
