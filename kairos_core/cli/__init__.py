"""The name under which installed services start Kairos. The command line is in `kairos_app.cli`."""

from kairos_app.cli import kairos, main

__all__ = ["kairos", "main"]
