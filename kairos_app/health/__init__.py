"""The checks of `kairos status` and `kairos doctor` on the network and the cluster. No I/O."""
