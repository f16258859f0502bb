"""`kairos restart`: restarts machines in turns."""
