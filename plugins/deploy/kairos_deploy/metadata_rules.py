"""The nftables rules that keep pods from reading cloud-init's user data, with the token, from the provider. No I/O.

Only forwarded packets are filtered, so the machine itself and pods with `hostNetwork` are not affected. Some providers
serve DNS and NTP at the same address, so UDP and TCP port 53 stay open.
"""

from __future__ import annotations

RULES_FILE = "/etc/kairos/metadata.nft"

_TABLE = "inet kairos_metadata"

_IPV4 = (
    "169.254.169.254",  # most providers
    "169.254.42.42",  # Scaleway
    "169.254.0.23",  # Tencent
    "100.100.100.200",  # Alibaba
    "168.63.129.16",  # Azure
)
_IPV6 = (
    "fd00:ec2::254",  # AWS
    "fd20:ce::254",  # Google
    "fd00:a9fe:a9fe::1",  # Akamai
    "fd00:c1::a9fe:a9fe",  # Oracle
    "fd00:42::42",  # Scaleway
)

RULES = f"""\
# Keeps pods without hostNetwork from reading the user data, which contains the network token.
add table {_TABLE}
delete table {_TABLE}
table {_TABLE} {{
  chain forward {{
    type filter hook forward priority -10; policy accept;
    ip daddr {{ {", ".join(_IPV4)} }} tcp dport != 53 reject with tcp reset
    ip6 daddr {{ {", ".join(_IPV6)} }} tcp dport != 53 reject with tcp reset
  }}
}}"""
