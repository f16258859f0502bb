"""Snapshot code shared by the Kubernetes engines: the etcd and SQLite formats, and a snapshot's directory."""
