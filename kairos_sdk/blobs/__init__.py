"""Stores files under their SHA-256 hash ("blobs"), and transfers them between peers."""
