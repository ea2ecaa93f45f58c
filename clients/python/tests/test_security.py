"""Tokens and TLS."""

import asyncio
import hashlib
import ssl
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from conftest import Cluster, wait_until

from quorate import AsyncClient, Client, QuorateError, Unavailable


def test_a_token_and_the_authority_of_the_certificates_are_needed(secure: Cluster) -> None:
    files = secure.directory / "secure"
    token, authority = (files / "client-token").read_text().strip(), str(files / "ca.pem")
    with Client(secure.endpoints, token=token, ca_file=authority) as client:
        client.put("secret", 1)
        assert client.get("secret") == 1
    with Client(secure.endpoints, ca_file=authority) as client, pytest.raises(QuorateError) as error:
        client.get("secret")
    assert (error.value.code, error.value.status) == ("unauthorized", 401)
    with Client(secure.endpoints, token=token, deadline=1) as client, pytest.raises(Unavailable, match="CERTIFICATE"):
        client.get("secret")

    async def read() -> object:
        async with AsyncClient(secure.endpoints, token=token, ca_file=authority) as client:
            return await client.get("secret")

    assert asyncio.run(read()) == 1


def test_a_token_that_may_not_read_makes_changes_without_a_result(secure: Cluster) -> None:
    files = secure.directory / "secure"
    token, authority = "a-token-that-may-only-write", str(files / "ca.pem")
    with (files / "client-tokens").open("a") as tokens:
        tokens.write(f"\nwriter sha256:{hashlib.sha256(token.encode()).hexdigest()} write *\n")
    with Client(secure.endpoints[0], token=token, ca_file=authority) as writer:
        wait_until(lambda: writer.put("blind", 1))
        assert [writer.add("blind"), writer.insert("blind set", "a")] == [None, None]
    with Client(secure.endpoints, token=(files / "client-token").read_text(), ca_file=authority) as reader:
        assert (reader.get("blind"), reader.get("blind set")) == (2, ["a"])


class Empty(BaseHTTPRequestHandler):
    """A server with no keys."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"keys":[]}')

    def log_message(self, *_: object) -> None:
        """Print nothing."""


def test_a_client_shows_its_certificate(secure: Cluster) -> None:
    files = secure.directory / "secure"
    authority, certificate = str(files / "ca.pem"), (str(files / "cert.pem"), str(files / "key.pem"))
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority)
    tls.load_cert_chain(*certificate)
    tls.verify_mode = ssl.CERT_REQUIRED
    with HTTPServer(("127.0.0.1", 0), Empty) as server:
        server.handle_error = lambda *_: None  # type: ignore[method-assign]
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        url = f"https://127.0.0.1:{server.server_port}"
        with Client(url, ca_file=authority, client_cert=certificate) as client:
            assert list(client.keys()) == []
        with Client(url, ca_file=authority, deadline=0.3) as client, pytest.raises(Unavailable):
            list(client.keys())
        server.shutdown()
