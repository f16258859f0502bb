"""The leader election flags that engines pass to kube-controller-manager when there are several masters. No I/O."""

from types import MappingProxyType

CONTROLLER_LEASE = MappingProxyType({"leader-elect-lease-duration": "12s", "leader-elect-retry-period": "1s"})
"""Flags of kube-controller-manager, without their dashes.

No Service gets endpoints until the lease of a lost leader expires. With the defaults of 15 s and 2 s, that takes up to
24 s, since candidates poll with a jitter of 120 %; with these, up to 17 s. The renew deadline stays at 10 s, so a slow
API server does not make a leader lose its lease any sooner, and the leader stops before another can start. Source:
k8s.io/client-go, tools/leaderelection.
"""
