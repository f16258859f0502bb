"""The exception of this plugin. It is the one that the libraries for files and peers raise."""

from kairos_sdk.errors import OperationError, disk_errors

__all__ = ["FleetError", "disk_errors"]

FleetError = OperationError
