"""`kairos logs` and `kairos doctor NODE`: reads the logs and findings of other machines, with the operator key."""
