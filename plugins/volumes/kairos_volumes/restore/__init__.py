"""Restores or moves a volume. A master directs the steps, and the target node writes the files."""
