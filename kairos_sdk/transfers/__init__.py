"""What all large transfers share: waiting during an outage, and describing progress."""
