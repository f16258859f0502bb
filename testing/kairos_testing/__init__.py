"""The Kairos test kit: conformance checks and fakes for plugins, a simulator, and labs of namespaces and VMs."""
