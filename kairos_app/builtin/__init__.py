"""Plugins that ship with the core. They use only the public API."""
