"""The parts of `kairos bridge`, and of other commands that join the network without root."""
