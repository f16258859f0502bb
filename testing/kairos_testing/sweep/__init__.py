"""The sweep: a fault strikes an operation at each of its steps, in virtual time, as SQLite tests its I/O errors.

`interception` stops at each step of one of the `operations`. There `trials` forks the simulation, and the child plays
one of the `faults`. The `owner` then does only what the status advises. The `plan` chooses the trials, and `results`
keeps their outcomes.
"""
