"""The commands that check, show and change a cloud-config."""
