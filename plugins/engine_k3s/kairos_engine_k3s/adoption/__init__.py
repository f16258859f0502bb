"""The steps of `kairos deploy --adopt` and `--hand-back` that run on a machine with k3s."""
