"""The pods and the applications during a restore: stops those that the backup lacks, and waits for the others."""
