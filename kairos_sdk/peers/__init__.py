"""Libraries with which a plugin talks to its copies on other machines."""
