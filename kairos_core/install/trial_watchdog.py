"""Runs `kairos_app.install.trial_watchdog` for the service `kairos-trial`."""

from kairos_app.install.trial_watchdog import main, watch

__all__ = ["watch"]

if __name__ == "__main__":
    main()
