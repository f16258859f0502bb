"""`kairos upgrade kubernetes`: a rolling upgrade of Kubernetes on all machines."""
