"""Reports on the cluster's backups together with their mirrors and their outside copy."""

from collections.abc import Mapping, Sequence

from kairos_core import Finding, Metric
from kairos_fleet.backup.backups import Backups
from kairos_fleet.backup.mirror import mirror_findings
from kairos_fleet.definition.keeper import Definitions
from kairos_fleet.offsite.report import State, offsite_findings, read_state


class BackupStatus:
    """Derives everything from the ledger, so it stays true while the parts that take and copy backups fail."""

    def __init__(self, backups: Backups, definitions: Definitions) -> None:
        self._backups = backups
        self._definitions = definitions

    def outside_copy(self) -> State:
        """Return the state of the copy outside the cluster."""
        return read_state(self._backups, self._definitions.expected_copies())

    def examine(self) -> Sequence[Finding]:
        """Return the findings about the backups, the mirrors and the outside copy."""
        outside = offsite_findings(self._backups, self._definitions.expected_copies())
        return (*self._backups.health().findings(), *mirror_findings(self._backups.host), *outside)

    def facts(self) -> Mapping[str, str]:
        """Return the line about backups for the status and the dashboard, with the age of the outside copy."""
        health = self._backups.health()
        facts = health.facts()
        if outside := self.outside_copy().summary():
            return {name: f"{text}; outside copy: {outside}" for name, text in facts.items()}
        if health.is_only_on_master and not self._definitions.expected_copies():
            advice = "Add a machine, or run: kairos backup mirror DESTINATION"
            return {**facts, "backup copies": f"none; the backups are only on the master's own disk. {advice}"}
        return facts

    def metrics(self) -> Sequence[Metric]:
        """Return the gauges for the backups and the outside copy."""
        return (*self._backups.health().metrics(), *self.outside_copy().metrics())
