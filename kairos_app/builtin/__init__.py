"""Plugins that ship with the core. They reach the node only through its hooks and hosts, like any other plugin."""
