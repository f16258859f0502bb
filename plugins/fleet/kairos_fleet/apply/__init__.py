"""`kairos apply`: changes the settings of many machines, in turns."""
