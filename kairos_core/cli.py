"""Starts Kairos for the services and kubeconfigs that releases up to 0.8.0 have written.

They run `python -m kairos_core.cli`, and can be rewritten only by a Kairos that starts.
"""

from kairos_app.cli import main

if __name__ == "__main__":
    main()
