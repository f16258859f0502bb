"""`kairos restart`: a rolling restart of machines."""
