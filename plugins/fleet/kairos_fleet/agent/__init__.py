"""`kairos upgrade agent`: replaces the agent on all machines, in turns."""
