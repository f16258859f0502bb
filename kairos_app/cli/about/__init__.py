"""The commands that describe Kairos itself: its help, manuals and version."""
