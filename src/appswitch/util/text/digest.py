"""Hashes short texts without loading OpenSSL, for which every start of a sandbox would wait."""

try:
    _sha256 = __import__("_sha2").sha256
except ImportError:  # this Python was built without its own hash functions
    _sha256 = __import__("hashlib").sha256


def sha256(text: str) -> bytes:
    """Return the SHA-256 digest of the text in UTF-8. The undecodable bytes of a path count as they are."""
    return bytes(_sha256(text.encode(errors="surrogateescape")).digest())
