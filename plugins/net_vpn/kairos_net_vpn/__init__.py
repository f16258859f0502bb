"""The VPN between Kairos nodes. The data plane loads this module too, so it imports nothing heavy."""

import kairos_core  # noqa: F401 - resolves the old paths of modules that have moved
