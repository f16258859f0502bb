"""The ports that a node needs, and the nftables rules of `p2p.vpn.firewall`."""
