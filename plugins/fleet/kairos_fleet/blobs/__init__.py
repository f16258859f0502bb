"""Files that are named by their SHA-256 ("blobs"), and travel between peers."""
