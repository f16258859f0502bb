"""Values and limits for network traffic: prefixes, ports, VPN settings, rate limits and drop reasons. No I/O."""
