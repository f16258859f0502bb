"""A node's part in restoring a cluster from a backup, moving its master, and adding masters.

A command asks nodes to prepare (`restore_requests`), and they do so in a job (`job`). Only then does the command begin
the generation that changes the masters (`recovery.session`). So a bad backup or an unsuitable machine changes
nothing.
"""
