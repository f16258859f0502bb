"""The data plane's state for each peer: addresses, sessions, handshakes and network path. No I/O."""
