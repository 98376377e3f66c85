"""Finds PEM blocks (RFC 7468) among other text, and identifies other file types for error messages."""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass

from security_domain.encoding import decode_lenient
from security_domain.errors import UnreadableFile

PRIVATE = "PRIVATE KEY"
OPENSSH_PUBLIC = (b"ssh-", b"ecdsa-sha2-")
CERTIFICATES = frozenset({"CERTIFICATE", "X509 CERTIFICATE", "X.509 CERTIFICATE", "TRUSTED CERTIFICATE"})
_DASHES = "-\u2013\u2014"
"""Matches PEM's hyphens, and the en and em dashes that word processors replace them with."""
_MARKER = re.compile(rf"[{_DASHES}]{{2}}(BEGIN|END) ([A-Z0-9][A-Z0-9 #.]{{0,63}})", re.IGNORECASE | re.ASCII)
_CERTIFICATE_BEGIN = "-----BEGIN CERTIFICATE"
_ESCAPE = re.compile(r"\\{1,4}(?:([rnt])|(/)|u00([0-9A-Fa-f]{2}))")
_HEADER = re.compile(r"(Proc-Type|DEK-Info): {0,8}(\S+)")
_SEQUENCE = b"\x30"
_PKCS12 = re.compile(rb"\x30(?:[\x00-\x7f]|\x80|\x81.|\x82..|\x83...|\x84....)\x02\x01\x03\x30", re.DOTALL)
_JAVA_MAGIC = {b"\xfe\xed\xfe\xed": "a Java key store (JKS)", b"\xce\xce\xce\xce": "a Java key store (JCEKS)"}
_PKCS12_NAME = "a PKCS#12 store"
_PUTTY_NAME = "a private key in PuTTY's format"
_REMEDIES = {
    _PKCS12_NAME: "openssl pkcs12 -in FILE -nodes -out FILE.pem",
    _PUTTY_NAME: "puttygen FILE -O private-openssh-new -o FILE.key",
    **dict.fromkeys(
        _JAVA_MAGIC.values(),
        "keytool -importkeystore -srckeystore FILE -destkeystore FILE.pfx -deststoretype PKCS12",
    ),
}


@dataclass(frozen=True, slots=True, repr=False)
class Block:
    label: str
    body: str
    missing: str = ""
    """"BEGIN" or "END" if the block lacks that marker line, or "" if the block is complete."""

    @property
    def headers(self) -> dict[str, str]:
        """The PEM header fields, such as DEK-Info, that OpenSSL's legacy encryption adds to the block."""
        return dict(_HEADER.findall(self.body))

    def decode(self, name: str) -> bytes:
        """Decode the base64 body of the PEM block, and return its bytes.

        ``name`` identifies the block in error messages, such as "certificate 2".

        Raises:
            UnreadableFile: The block is cut off, or is not base64.
        """
        if self.missing:
            raise UnreadableFile(f"{name} is cut off: its {self.missing} line is missing or damaged")
        try:
            return base64.b64decode("".join(_HEADER.sub("", self.body).split()), validate=True)
        except ValueError:
            raise UnreadableFile(
                f"{name} is damaged: the text between BEGIN and END is not valid base64"
            ) from None


def blocks(content: bytes) -> list[Block]:
    """Return all PEM blocks in a file.

    Incomplete blocks are included, so that callers report them instead of skipping them silently. The text
    around the blocks may be in any character encoding. The PEM text may contain JSON escapes, or may itself
    be base64-encoded, as in a Kubernetes secret.
    """
    return _scan(_text(content)) or _scan(_text(from_base64(content)))


def _text(data: bytes) -> str:
    """Decode a file as text, and replace JSON escape sequences with the characters that they stand for."""
    # PEM is ASCII, so dropping NUL bytes decodes UTF-16 and UTF-32, even in a concatenation of mixed files.
    text = data.replace(b"\0", b"").decode(errors="surrogateescape").replace("\udca0", " ")
    text = text.replace("\ufeff", "").replace("\udcff\udcfe", "").replace("\udcfe\udcff", "")
    return _ESCAPE.sub(lambda found: "\n" if found[1] else found[2] or chr(int(found[3], 16)), text)


def _scan(text: str) -> list[Block]:
    blocks: list[Block] = []
    open_label, start = "", 0
    for marker in _MARKER.finditer(text):
        label, is_end = marker[2].rstrip().upper(), marker[1].upper() == "END"
        if is_end and label == open_label:
            blocks.append(Block(label, text[start : marker.start()].strip(_DASHES)))
        elif open_label:
            blocks.append(Block(open_label, "", "END"))
        elif is_end:
            blocks.append(Block(label, "", "BEGIN"))
        open_label, start = "" if is_end else label, marker.end()
    last_line = text.rstrip().rpartition("\n")[2].strip()
    if last_line.strip("-") and _CERTIFICATE_BEGIN.startswith(last_line):  # cut off within the BEGIN line
        open_label = "CERTIFICATE"
    return [*blocks, Block(open_label, "", "END")] if open_label else blocks


def from_base64(data: bytes) -> bytes:
    """Decode a file that contains base64 or base64url. Return b"" if it contains anything else.

    Padding is optional. Line breaks and surrounding quotes are ignored.
    """
    bare = "".join(_text(data).split()).strip("\"'")
    try:
        return decode_lenient(bare)
    except ValueError:
        return b""


def der_of(content: bytes) -> bytes:
    """Return the DER bytes of a file that contains either binary DER or base64-encoded DER.

    The base64 must not have PEM BEGIN and END lines. Return b"" for any other content.
    """
    if content.startswith(_SEQUENCE) and not content.isascii():
        return content
    decoded = from_base64(content)
    return decoded if decoded.startswith(_SEQUENCE) else b""


def pfx_of(content: bytes) -> bytes:
    """Return the binary PFX in a file, or b"" if the file is not a PFX.

    The file may be binary, base64, or a single PEM block such as ``certutil -encode`` writes.
    """
    if _PKCS12.match(content):
        return content
    found = blocks(content)
    data = from_base64(found[0].body.encode(errors="replace") if len(found) == 1 else content)
    return data if _PKCS12.match(data) else b""


def java_key_store(content: bytes) -> str:
    """If ``content`` is a Java key store (binary or base64), describe its type; otherwise return ""."""
    return _JAVA_MAGIC.get(content[:4]) or _JAVA_MAGIC.get(from_base64(content)[:4], "")


def describe(content: bytes) -> str:
    """Return a short description of a file's type for an error message, or "" if the type is unknown."""
    if pfx_of(content):
        return _PKCS12_NAME
    if store := java_key_store(content):
        return store
    if names := list(dict.fromkeys(_describe_label(block.label) for block in blocks(content))):
        return " and ".join(names[:4])
    if content.lstrip()[:1] in (b"{", b"["):
        return "JSON"
    if content.startswith(b"PuTTY-User-Key-File"):
        return _PUTTY_NAME
    if content.startswith(OPENSSH_PUBLIC):
        return "an OpenSSH public key"
    return ""


def _describe_label(label: str) -> str:
    if label in CERTIFICATES:
        return "a certificate"
    return "a private key" if label.endswith(PRIVATE) else f"a {label.lower()}"


def wrong_content_error(content: bytes, wanted: str) -> UnreadableFile:
    """Build the error for a file that lacks what is ``wanted``, with a command that converts it if known."""
    if not content.strip():
        return UnreadableFile("it is empty")
    description = describe(content)
    remedy = _REMEDIES.get(description, "")
    if description == _PKCS12_NAME and wanted != "a private key":
        remedy = "openssl pkcs12 -in FILE -nokeys -out FILE.pem"
    return UnreadableFile(
        f"it holds {description}, not {wanted}" if description else f"it is not {wanted}", remedy
    )
