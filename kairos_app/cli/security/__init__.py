"""The commands for the operator key, the network's secret and stolen machines."""
