"""The part of an OpenID Connect provider that an API server talks to, and the ID tokens that a login would give."""

import base64
import json
import sys
import time

from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256

from kairos_testing.private_ca import PrivateCa

HOST = "login.example"
ISSUER = f"https://{HOST}:8443"

_SERVER = """
import functools, http.server, ssl
handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory="/run/oidc/public")
server = http.server.ThreadingHTTPServer(("", 8443), handler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/run/oidc/server.pem")
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
"""


def _encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class OidcProvider:
    """Source: OpenID Connect Discovery 1.0, section 4; RFC 7515 and RFC 7517."""

    def __init__(self):
        self.ca = PrivateCa.create("The company's CA")
        self._key = rsa.generate_private_key(65537, 2048)

    async def start(self, machine, clients):
        """Serve the provider's documents on a machine, and let the `clients` resolve its name."""
        modulus = self._key.public_key().public_numbers().n.to_bytes(256)
        key = {"kty": "RSA", "alg": "RS256", "use": "sig", "kid": "1", "n": _encoded(modulus), "e": "AQAB"}
        public = machine.path("/run/oidc/public")
        (public / ".well-known").mkdir(parents=True)
        discovery = {"issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys"}
        (public / ".well-known/openid-configuration").write_text(json.dumps(discovery))
        (public / "keys").write_text(json.dumps({"keys": [key]}))
        machine.path("/run/oidc/server.pem").write_text(self.ca.issue(HOST))
        await machine.start(sys.executable, "-c", _SERVER)
        for client in clients:
            await client.run("sh", "-c", f"echo {machine.ipv4} {HOST} >>/etc/hosts")

    def id_token(self, user: str, group: str) -> str:
        now = int(time.time())
        claims = {"iss": ISSUER, "aud": "kubernetes", "sub": user, "groups": [group], "iat": now, "exp": now + 7200}
        claims |= {"email": f"{user}@example.com", "email_verified": True}
        signed = ".".join(_encoded(json.dumps(each).encode()) for each in ({"alg": "RS256", "kid": "1"}, claims))
        return f"{signed}.{_encoded(self._key.sign(signed.encode(), padding.PKCS1v15(), SHA256()))}"
