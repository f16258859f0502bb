"""A DER encoder for the few ASN.1 types in our certificates. Source: X.690, sections 8 and 10.

A full X.509 library would cost every agent 5 MB, for certificates with a fixed layout.
"""

from __future__ import annotations

TRUE = b"\x01\x01\xff"


def element(tag: int, content: bytes) -> bytes:
    """Encode one DER element: the tag, the length in its shortest form, and the content."""
    size = len(content)
    if size < 0x80:
        return bytes((tag, size)) + content
    length = size.to_bytes((size.bit_length() + 7) // 8)
    return bytes((tag, 0x80 | len(length))) + length + content


def sequence(*parts: bytes) -> bytes:
    return element(0x30, b"".join(parts))


def set_of_one(part: bytes) -> bytes:
    return element(0x31, part)


def integer(value: int) -> bytes:
    """Encode a non-negative integer. A leading zero byte keeps the highest bit from being read as a sign."""
    return element(0x02, value.to_bytes(value.bit_length() // 8 + 1))


def bit_string(content: bytes, unused: int = 0) -> bytes:
    return element(0x03, bytes((unused,)) + content)


def octet_string(content: bytes) -> bytes:
    return element(0x04, content)


def identifier(encoded: str) -> bytes:
    """Encode an ASN.1 object identifier in DER. `encoded` is its content as a hex string."""
    return element(0x06, bytes.fromhex(encoded))


def text(value: str) -> bytes:
    return element(0x0C, value.encode())


def utc_time(value: str) -> bytes:
    return element(0x17, value.encode())


def general_time(value: str) -> bytes:
    return element(0x18, value.encode())


def explicit(number: int, content: bytes) -> bytes:
    """Wrap a DER value in the explicit ASN.1 tag `[number]`."""
    return element(0xA0 | number, content)


def implicit(number: int, content: bytes) -> bytes:
    """Encode a primitive DER value with the implicit ASN.1 tag `[number]`, which replaces its own tag."""
    return element(0x80 | number, content)
