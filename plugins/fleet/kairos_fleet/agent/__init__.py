"""`kairos upgrade agent`: a rolling upgrade of the Kairos agent on all machines."""
