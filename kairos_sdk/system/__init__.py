"""Directories, sockets, processes and an event loop that work on Linux, macOS and Windows.

`kairos_core.system` tells which system this is.
"""
