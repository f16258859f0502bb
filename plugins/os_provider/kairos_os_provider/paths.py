"""The provider's files. All are in directories that a Kairos image keeps across reboots."""

from pathlib import Path

STATE = Path("/var/lib/kairos/provider")
"""Holds the saved cloud-config, and a marker file for each role stage that has run."""

STAGE_LOG = Path("/var/log/kairos/provider-stages.log")
"""The output of the stages. Only root can read it, because their commands may print secrets."""
