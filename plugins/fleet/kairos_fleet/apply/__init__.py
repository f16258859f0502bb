"""`kairos apply`: rolls out changed settings to many machines, a few at a time."""
