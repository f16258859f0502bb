"""The requests that the node itself makes to Kubernetes: for Nodes, their pods, and the objects that plugins own.

What engines share is in `kairos_sdk.engine`, and the client for jobs and commands in `kairos_sdk.kubernetes`.
"""
