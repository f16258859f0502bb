"""The operator's side of backups, rollouts and applied settings. It calls an agent's API."""
