#!/usr/bin/env bash
# Creates a key, signs a file and verifies the signature, in a vault and in a Managed HSM.
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
echo "release 1.0" >release.txt
echo "release 2.0" >other.txt

# The signature is not published in Sigstore's transparency log.
verify() { cosign verify-blob --insecure-ignore-tlog --bundle bundle.json "$@"; }

for host in contoso-vault.vault.azure.net contoso.managedhsm.azure.net; do
    key="azurekms://$host/cosign"
    rm -f cosign.pub bundle.json
    cosign generate-key-pair --kms "$key"
    # cosign 3.0.4 drops the leading zero bytes of r and s when it sends a signature to Key Vault. One signature
    # in 128 therefore verifies only with the public key, and the script signs again.
    for attempt in 1 2 3; do
        cosign sign-blob --key "$key" --use-signing-config=false --tlog-upload=false --bundle bundle.json release.txt
        verify --key cosign.pub release.txt
        if verify --key "$key" release.txt 2>&1 | tee verify.log >&2; then break; fi
        # Another signature does not help if access was denied.
        if [ "$attempt" = 3 ] || grep -q "RESPONSE 40[13]" verify.log; then exit 1; fi
        rm bundle.json
    done
    if verify --key "$key" other.txt 2>/dev/null; then
        echo "$host: the signature is valid for another file" >&2
        exit 1
    fi
    echo "$host: signature is valid"
done
