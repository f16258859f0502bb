"""The command `kairos volume`. It signs orders with the operator key, which no agent ever sees."""
