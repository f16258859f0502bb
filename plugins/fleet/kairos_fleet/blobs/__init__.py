"""The files of this plugin, on top of `kairos_sdk.blobs`."""
