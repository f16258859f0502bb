"""The commands of this plugin, and their API clients. They run on the machine that has the operator key."""
