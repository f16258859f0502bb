"""What the engines share for snapshots: the formats of etcd and SQLite, and a snapshot's directory."""
