"""What the node itself needs from this machine: its interfaces and routes, files, fingerprint and memory.

Child processes, downloads and firewalls are in `kairos_sdk.host`.
"""
