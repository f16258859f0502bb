"""Runs the service of a Kubernetes engine under systemd, under OpenRC, or as a child process."""
