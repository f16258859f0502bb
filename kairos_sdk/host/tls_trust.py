"""Decides which certificate authorities Kairos trusts for servers outside the cluster."""

from __future__ import annotations

import os
import ssl
from contextlib import suppress

from kairos_sdk.host.proxy import PROXY_CA

SYSTEM_CERTIFICATES = ("/etc/ssl/cert.pem", "/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")
"""The certificate authorities of macOS, Debian and Fedora, for a Python that finds none by itself."""


def tls_context() -> ssl.SSLContext:
    """Return a context that trusts Python's certificate authorities, or else the system's.

    python.org's Python for macOS has none until its user runs `Install Certificates.command`. The context accepts what
    curl accepts: a CA without the extensions of RFC 5280, as many proxies have, and an intermediate CA as the anchor.
    """
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    is_chosen = os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR")
    if not is_chosen and not context.cert_store_stats()["x509_ca"]:
        for file in filter(os.path.isfile, SYSTEM_CERTIFICATES):
            context.load_verify_locations(file)
    if bundle := os.environ.get("CURL_CA_BUNDLE"):
        with suppress(OSError):  # like an unusable SSL_CERT_FILE, it adds no trust
            context.load_verify_locations(bundle)
    if authority := os.environ.get(PROXY_CA):
        context.load_verify_locations(cadata=authority)
    return context
