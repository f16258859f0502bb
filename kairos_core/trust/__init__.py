"""Signed orders, secret rotation, and the enrollment of new machines. No I/O."""
