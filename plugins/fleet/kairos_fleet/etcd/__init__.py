"""Warns before etcd reaches its quota, and frees its space."""
