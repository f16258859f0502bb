"""Libraries for a plugin's own peer service."""
