"""Parses YAML, keeps the line number of each value, and explains or repairs common mistakes. No I/O."""
