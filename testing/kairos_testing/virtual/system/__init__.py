"""A small simulated operating system, which replaces parts of Python's standard library. It knows nothing of Kairos.

    kernel.py      the scheduler, computers, processes and threads
    clocks.py      time and randomness
    threads.py     threads, locks and executors
    processes.py   child processes and signals
    files.py       a root directory for each computer; file_locks.py has flock(2) and SQLite
    descriptors.py pipes, and all else that `select` can wait for
    sockets.py     TCP, UDP and Unix sockets; netlink.py describes the one interface
    event_loop.py  asyncio on these sockets
    libraries.py   native code with its own clock, randomness or system calls: libc, age and ECDSA
    tls.py         certificates that follow the virtual clock
    internals.py   every use of a private name of the standard library

`installation.py` changes the interpreter permanently, so only `kairos_testing.virtual.worker` may use it.
"""
