"""Access to this machine: network interfaces, files, nftables and processes."""
