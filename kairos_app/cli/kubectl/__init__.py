"""Gives kubectl its credentials."""
