"""Functions that Kubernetes engines share: health checks, draining, upgrades and manifests."""
