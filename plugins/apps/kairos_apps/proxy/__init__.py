"""The local proxy, which shows applications on a machine without the VPN."""
