"""The application: the command line, the HTTP API, the installer and the built-in plugins."""
