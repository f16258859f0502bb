"""Libraries for plugins: Kubernetes engines, networks and jobs. A name is public if its module's `__all__` lists it."""
