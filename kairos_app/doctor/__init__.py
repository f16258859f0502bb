"""The checks of this machine that `kairos doctor` runs, and the support bundle."""
