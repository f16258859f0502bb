"""`kairos upgrade kubernetes`: changes the version of Kubernetes on all machines, in turns."""
