"""The expiry of the certificates of Kubernetes: warnings, and renewal in turns."""
