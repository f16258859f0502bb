"""The format of encrypted data between two Kairos nodes. The data of one send call is called a record. No I/O.

    GSO packet    or super-packet: kernel plaintext with one TCP or UDP header and several packets' payload (vnet.py)
    record        the data of one send call: a GSO packet, some whole packets, a loss report or a control frame
    group         an encrypted chunk: the part of a record sealed in one call, with one tag; a record has one or more

The ciphertext of a group is fragmented into `members` datagrams, all of one size but the last. Every datagram starts
with a header of 16 bytes:

    offset  size  field
    0       4     index    the receiver's index of the session, little endian, 256 or more: WireGuard's types are 1 to 4
    4       1     kind     bits 0-1: PACKETS, SUPER, REPORT, CONTROL; LAST 0x40: the record's last group; CHACHA 0x80
    5       1     members  datagrams in this group, 1 to 64
    6       1     member   number of this datagram in its group, from 0
    7       1     group    number of this group in its record, from 0
    8       2     stride   SUPER: bytes of payload from one group to the next, little endian
    10      6     number   counter of the record's first group, little endian; group g has number + g

    group = header of member 0 | ciphertext that the other headers cover, 16 x (members - 1) | ciphertext | tag 16

The headers of members 1 and up overwrite ciphertext (datagrams.py). So the ciphertext is contiguous for the cipher
and for the kernel. The datagrams of a group with several members have a size that is a multiple of 8, and at least 16
bytes for each member.

The header of member 0 without the index is the nonce. The other headers must equal it in all fields but `member`. So
all headers are authenticated; the index is, by the key that it selects. Counters never repeat in a session, nor do
nonces.

    kind     plaintext of a group
    PACKETS  entries [u16 length, little endian][frame]: small packets, each whole, a few in a datagram; ends with
             the datagram, or an entry of length 0
    SUPER    [headers of the GSO packet][slice of its payload]: slice g begins `stride x g` bytes in
    REPORT   [u32 groups lost][u32 datagrams arrived], little endian: what the peer received from us in the last second
    CONTROL  a control frame (control_frames.py): path probes, relayed datagrams, retransmit requests

All groups of a SUPER but the last consist of full datagrams, so one send with UDP_SEGMENT carries the record. Each
frame begins with the virtio header of `vnet.py`. Sizes on an IPv4 path with MTU 1500, a TCP GSO packet, members = 8:

    group 8 x 1472 = 11776 = headers 8 x 16 + ciphertext 11632 + tag 16
    ciphertext 11632 = headers of the GSO packet 62 (virtio 10, IPv4 20, TCP 32) + slice 11570
    60000 bytes of payload: 6 groups, 42 datagrams, 0.2 % repeated headers and tags

The sender chooses the cipher: AES-256-GCM where its CPU supports AES, else ChaCha20-Poly1305. Each cipher has its
own key, derived by HKDF with BLAKE2s (RFC 5869) from the session key, which WireGuard's type 4 uses directly. A session
ends after 180 s. At 10 Gbit/s that is before the 2^38 bytes that RFC 8446, 5.5 allows under one AES-GCM key.
"""
