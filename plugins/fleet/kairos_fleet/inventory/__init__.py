"""The versions, operating system and resources of each machine."""
