"""WireGuard's handshake: the Noise messages, cookies under load, and the constants of the specification. No I/O."""
