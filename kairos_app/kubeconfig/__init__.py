"""Ranks the API servers, prepares kubeconfigs for other machines, and merges them into a user's file. No I/O."""
