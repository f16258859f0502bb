"""The data plane: the process that carries packets between the TUN device and the UDP socket.

python -m kairos_net_vpn.dataplane CONTROL TUN UDP [HANDOVER]      (file descriptors that the agent has opened)

    rejected alternative                                     speed      cost
    libsodium for small packets                              +9 % RT    only its private module is faster
    connected sockets for single packets                     +4 % RT    accept any datagram before `connect`, keep a
                                                                        removed source address, expose the port to
                                                                        other processes (SO_REUSEADDR),
                                                                        cannot bind below port 1024
    huge pages for the data                                  +2 %       `madvise` by ctypes, for the whole process
    busy polling always                                      +13 % RT   a whole core
    libcrypto by ctypes; shorter keys, ChaCha20, AEGIS-256   0
    huge pages for the interpreter; no garbage collector     0
    arrays instead of strided memoryviews                    0
    several GSO packets together, one stage at a time        0
    UDP_SEGMENT as a socket option; IPv4 sockets             0
    io_uring (a stream's packets arrive one at a time)       0
    SCHED_BATCH, other time slices, a lower priority         0
    more packets in each iteration                           0
    waiting twice for ACKs; omitting superseded ACKs         0
    a receiver that yields the CPU in a flood                0
    groups of more than 16 datagrams                         0
    only one retransmit request for each group               0
    a size limit on the TUN device, not a lower MSS          -90 %      the kernel splits the GSO packets of pods
    a higher priority                                        -50 %      wakes for each small UDP packet
    keeping only 24 GSO packets for retransmission           -42 %
    receive packet steering on the TUN device                -15 %
    sleeping 100 or 200 microseconds to collect packets      -10 %
    busy polling only after short waits                      -9 %
    with losses: IPv6, or two GSO packets in an iteration    -7 %
    waking early, or warming caches with a dummy packet      -5 % RT
    busy polling at the sender                               -4 %

RT marks the speed of a round trip.

The kernel takes most of the time, because it copies the payload twice. The payload also pushes the interpreter out of
the CPU's caches, so Python runs several times slower than usual. After an idle pause, a packet takes about ten times as
long.

All peers share one UDP socket. A socket for each would not speed up a stream: the sandboxed data plane could not give
them large buffers, and the kernel would compare each datagram with hundreds of them. Reading the source address costs
15 microseconds after a pause, but handshakes and roaming need it anyway.
"""
