"""The command `kairos volume`. It signs orders with the operator key, or else with the token's key."""
