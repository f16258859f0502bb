"""The shared parts of large transfers: waiting during an outage, and describing progress."""
