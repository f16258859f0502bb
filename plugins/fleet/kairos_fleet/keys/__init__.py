"""Records which machines have the cluster's keys, and keeps those keys unreadable on all others."""
