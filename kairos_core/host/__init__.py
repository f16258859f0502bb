"""The node's access to this machine: its interfaces and routes, files, fingerprint and memory.

Child processes, downloads and firewalls are in `kairos_sdk.host`.
"""
