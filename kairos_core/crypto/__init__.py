"""The network token, rotating keys, identities, and the encryption of datagrams. No I/O."""
