"""The copy of the cluster's file and backups outside the cluster, which `kairos backup mirror` sets up."""
