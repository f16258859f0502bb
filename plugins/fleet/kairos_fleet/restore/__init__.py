"""Restores a cluster from a backup, moves its master, and adds masters.

A command asks nodes to prepare (`requests`), and they do so in a job (`job`). Only then does the command begin the
generation that changes the masters (`session`). So a bad backup or an unsuitable machine changes nothing.
"""
