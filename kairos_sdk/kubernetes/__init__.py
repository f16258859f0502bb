"""The Kubernetes API, for jobs and commands."""
