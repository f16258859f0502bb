"""Plugins that ship with the core. They use only the public API, and `p2p.plugins.disabled` turns them off."""
