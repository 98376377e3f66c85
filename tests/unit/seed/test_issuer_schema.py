"""The ``issuers`` section of a seed."""

from __future__ import annotations

import json

import pytest
from joserfc.jwk import ECKey, RSAKey

from hsm_pool import seed
from tests.support.seed_files import load

KEY = RSAKey.generate_key(2048, {"kid": "one"})
PUBLIC = KEY.as_dict(private=False)
KEY_SET = json.dumps({"keys": [PUBLIC]})
SEED = "issuers:\n  https://Cluster.example/: jwks.json\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_an_issuer_keeps_its_spelling_and_its_rsa_keys(tmp_path, encoding):
    keys = [ECKey.generate_key().as_dict(private=False), PUBLIC]
    (tmp_path / "jwks.json").write_text(json.dumps({"keys": keys}), encoding)
    (issuer,) = load(tmp_path, SEED).issuers
    assert (issuer.url, issuer.keys) == ("https://Cluster.example/", (PUBLIC,))


@pytest.mark.parametrize(
    ("text", "content", "message"),
    [
        (SEED, "{\n", "line 2"),
        (SEED, '{"keys": [], ' + KEY_SET[1:], "duplicate"),
        (SEED, json.dumps(PUBLIC), "an object with the field keys"),
        (SEED, "[]", "an object with the field keys"),
        (SEED, '{"keys": []}', "1 to 100 RSA keys"),
        (SEED, json.dumps({"keys": [KEY.as_dict(private=True)]}), "only public keys"),
        (SEED.replace("jwks", "missing"), KEY_SET, "cannot read the file"),
        (SEED.replace("jwks.json", KEY_SET), KEY_SET, "must be the path of a file"),
        ("issuers:\n  cluster.example: jwks.json\n", KEY_SET, "must be a URL"),
    ],
    ids=["truncated", "repeated", "one-key", "list", "empty", "private", "missing", "inline", "no-scheme"],
)
def test_an_invalid_issuer_is_reported_with_its_line(tmp_path, text, content, message):
    (tmp_path / "jwks.json").write_text(content)
    with pytest.raises(seed.InvalidSeed, match=f"seed.yaml: line 2 .*{message}"):
        load(tmp_path, text)


def test_the_number_of_issuers_is_limited():
    with pytest.raises(seed.InvalidSeed, match="at most 100 issuers"):
        seed.load({"issuers": {f"https://{number}.example": "jwks.json" for number in range(101)}})
