"""The VPN between Kairos nodes. The data plane also imports this module, so keep its imports light."""

import kairos_core  # noqa: F401 - resolves the old paths of modules that have moved
