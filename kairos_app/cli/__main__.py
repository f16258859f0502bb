"""Runs the `kairos` command as `python -m kairos_app.cli`."""

from kairos_app.cli import run_as_program

run_as_program()
