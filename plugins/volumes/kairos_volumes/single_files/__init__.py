"""Reads single files of a backup on the laptop, so that no other machine sees them or their password."""
