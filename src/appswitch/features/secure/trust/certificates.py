"""Issues and verifies a secure cluster's X.509 certificates. They are valid from 1950 to 9999, so clocks may be off.

A host's certificate binds its name (the common name), its Ed25519 key, its tunnel address, and two URIs: `wireguard:`
with its tunnel key in hex, and `token:` with the id of the token that admitted it. Two more may follow:
`issuer:` identifies the admin host that issued it, and `absence:` has an ephemeral host's limit in seconds.
"""

import datetime
import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import IPv4Address
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import NameOID

from appswitch.features.secure.trust.signing import KEY_SIZE, Signer, Untrusted, is_signed, raw
from appswitch.model.secure import tunnel

_NOT_BEFORE, _NOT_AFTER = datetime.datetime(1950, 1, 1), datetime.datetime(9999, 12, 31, 23, 59, 59)
_WIREGUARD, _TOKEN, _ISSUER, _ABSENCE = "wireguard:", "token:", "issuer:", "absence:"
_ISSUER_SIZE = 8
#: The DER bytes between the signed part and the signature: the algorithm, and the header of a 512-bit string.
_ED25519_SIGNATURE = bytes.fromhex("300506032b6570034100")


class CertificateRequest(NamedTuple):
    """The name and public keys that a new host asks to have certified."""

    name: str
    key: bytes
    tunnel_key: bytes


class CertifiedHost(NamedTuple):
    """A verified host certificate. `serial` exceeds all earlier ones that its issuer knew. `token` is an id or ""."""

    name: str
    key: bytes
    tunnel_key: bytes
    address: str
    token: str
    serial: int
    der: bytes
    issuer: bytes = b""  # the `issuer_id` of the admin host
    absence: int = 0  # if not 0, the host is removed after being absent for this many seconds


class Authority:
    """The public side of the cluster's certificate authority. Raises Untrusted if `der` is not a certificate."""

    def __init__(self, der: bytes) -> None:
        with _parsing("the authority's certificate"):
            certificate = x509.load_der_x509_certificate(der)
            self.der, self.key, self.name = der, _key_of(certificate), certificate.subject
            #: The range of the hosts' tunnel addresses. It is in the cluster's label, which the name includes.
            self.network = tunnel.network_of(self.name.rfc4514_string().partition("cluster ")[2].partition(" ")[0])
        self.pin = hashlib.sha256(der).digest()

    @classmethod
    def create(cls, signer: Signer, label: str) -> Authority:
        name = _name(f"AppSwitch cluster {label}")
        # DigitalSignature, keyCertSign.
        usage = x509.KeyUsage(True, False, False, False, False, True, False, False, False)
        builder = _builder(name, name, signer.public, 1).add_extension(x509.BasicConstraints(True, 0), critical=True)
        return cls(builder.add_extension(usage, critical=True).sign(signer.key, None).public_bytes(Encoding.DER))

    def issue(
        self,
        signer: Signer,
        request: CertificateRequest,
        address: str,
        token: str,
        serial: int,
        issuer: bytes = b"",
        absence: int = 0,
    ) -> bytes:
        """Return a new host certificate in DER. `signer` must hold the authority's key."""
        uris = [_WIREGUARD + request.tunnel_key.hex(), _TOKEN + token]
        uris += [_ISSUER + issuer.hex()] if issuer else []
        uris += [f"{_ABSENCE}{absence}"] if absence else []
        names = [x509.IPAddress(IPv4Address(address)), *map(x509.UniformResourceIdentifier, uris)]
        return (
            _builder(_name(request.name), self.name, request.key, serial)
            .add_extension(x509.BasicConstraints(False, None), critical=True)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .sign(signer.key, None)
            .public_bytes(Encoding.DER)
        )

    def host(self, der: bytes) -> CertifiedHost:
        """Verify and parse a host's certificate. Raises Untrusted unless this authority issued it to a host."""
        with _parsing("a host's certificate"):
            certificate = x509.load_der_x509_certificate(der)
            if not is_signed(self.key, b"", certificate.tbs_certificate_bytes, certificate.signature):
                raise Untrusted("the certificate is not from this cluster's authority")
            body = der[4:]  # without the outer SEQUENCE's tag and length
            if body != certificate.tbs_certificate_bytes + _ED25519_SIGNATURE + certificate.signature:
                raise ValueError("altered outside its signed part")
            names = _alternative_names(certificate)
            [address] = map(str, names.get_values_for_type(x509.IPAddress))
            if not tunnel.is_tunnel_address(address, self.network):
                raise ValueError(address)
            token, serial = _uri(names, _TOKEN), certificate.serial_number
            issuer, absence = bytes.fromhex(_uri(names, _ISSUER, "")), int(_uri(names, _ABSENCE, "0"))
            return CertifiedHost(*_request(certificate), address, token, serial, der, issuer, absence)

    def export(self, signer: Signer) -> bytes:
        """Return the authority's certificate and private key, as PEM."""
        return pem(self.der) + signer.pem()

    def signer_from(self, exported: bytes) -> Signer:
        """Load the private key from the result of `export`. Raises Untrusted unless it is this authority's."""
        with _parsing("the file"):
            key = load_pem_private_key(exported, None)
        if not isinstance(key, Ed25519PrivateKey) or raw(key.public_key()) != self.key:
            raise Untrusted(
                "the file has the authority of another cluster, or one that `trust rotate` has replaced: export it "
                "again on an admin host"
            )
        return Signer(key.private_bytes(Encoding.Raw, PrivateFormat.Raw, NoEncryption()))


def make_request(signer: Signer, name: str, tunnel_key: bytes) -> bytes:
    """Return a PKCS #10 request in DER, which proves that the host holds its private key."""
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(_WIREGUARD + tunnel_key.hex())])
    builder = x509.CertificateSigningRequestBuilder().subject_name(_name(name)).add_extension(names, critical=False)
    return builder.sign(signer.key, None).public_bytes(Encoding.DER)


def read_request(der: bytes) -> CertificateRequest:
    """Verify and parse a PKCS #10 request. Raises Untrusted if it is invalid."""
    with _parsing("the certificate request"):
        signed = x509.load_der_x509_csr(der)
        request = _request(signed)
        if not is_signed(request.key, b"", signed.tbs_certrequest_bytes, signed.signature):
            raise Untrusted("the certificate request is not signed by its key")
        return request


def key_in(der: bytes) -> bytes:
    """Return the public key of a certificate, without verifying it. Raises Untrusted if it is malformed."""
    with _parsing("a host's certificate"):
        return _key_of(x509.load_der_x509_certificate(der))


def issuer_id(key: bytes) -> bytes:
    """Return how certificates name the admin host that has this key."""
    return key[:_ISSUER_SIZE]


def pem(der: bytes) -> bytes:
    return x509.load_der_x509_certificate(der).public_bytes(Encoding.PEM)


_Signed = x509.Certificate | x509.CertificateSigningRequest


@contextmanager
def _parsing(what: str) -> Iterator[None]:
    """Convert any exception in the block to Untrusted."""
    try:
        yield
    except Untrusted:
        raise
    except Exception:  # cryptography raises many unrelated types
        raise Untrusted(f"{what} is malformed") from None


def _request(signed: _Signed) -> CertificateRequest:
    [name] = signed.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    tunnel_key = bytes.fromhex(_uri(_alternative_names(signed), _WIREGUARD))
    if len(tunnel_key) != KEY_SIZE:
        raise ValueError("not a WireGuard key")
    return CertificateRequest(str(name.value), _key_of(signed), tunnel_key)


def _key_of(signed: _Signed) -> bytes:
    key = signed.public_key()
    if not isinstance(key, Ed25519PublicKey):
        raise TypeError("not an Ed25519 key")
    return raw(key)


def _alternative_names(signed: _Signed) -> x509.SubjectAlternativeName:
    return signed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value


def _uri(names: x509.SubjectAlternativeName, scheme: str, *default: str) -> str:
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    [match] = [uri for uri in uris if uri.startswith(scheme)] or default
    return match.removeprefix(scheme)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _builder(subject: x509.Name, issuer: x509.Name, key: bytes, serial: int) -> x509.CertificateBuilder:
    public_key = Ed25519PublicKey.from_public_bytes(key)
    return x509.CertificateBuilder(issuer, subject, public_key, serial, _NOT_BEFORE, _NOT_AFTER)
