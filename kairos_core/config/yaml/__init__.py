"""Reads YAML text with positions, and explains or repairs common mistakes. No I/O."""
