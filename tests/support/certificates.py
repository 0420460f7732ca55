"""Certificates for TLS tests."""

from dataclasses import dataclass
from pathlib import Path

import pytest
import trustme

from tests.support.rqlited import NodeOptions, TLSFiles


@dataclass(frozen=True)
class Files:
    """Paths to PEM files for TLS tests. `untrusted` is a certificate signed by `other_ca`."""

    ca: str
    other_ca: str
    cert: str
    key: str
    client: str
    untrusted: str


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Files:
    folder = tmp_path_factory.mktemp("pem")
    authority, other = trustme.CA(), trustme.CA()
    server = authority.issue_cert("127.0.0.1")
    contents = {
        "ca": authority.cert_pem,
        "other_ca": other.cert_pem,
        "cert": server.cert_chain_pems[0],
        "key": server.private_key_pem,
        "client": authority.issue_cert("client").private_key_and_cert_chain_pem,
        "untrusted": other.issue_cert("untrusted").private_key_and_cert_chain_pem,
    }
    for name, pem in contents.items():
        pem.write_to_path(folder / f"{name}.pem")
    return Files(**{name: str(folder / f"{name}.pem") for name in contents})


def tls_options(files: Files, *, verify_client: bool) -> NodeOptions:
    return NodeOptions(
        tls=TLSFiles(Path(files.cert), Path(files.key), Path(files.ca), verify_client)
    )
