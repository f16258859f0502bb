"""The StorageClass `local-path`, for engines that have none. Masters create its volumes, and nodes the directories."""
