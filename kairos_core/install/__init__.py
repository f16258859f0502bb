"""The name under which an installed service starts the trial's watchdog. The installer is `kairos_app.install`."""
