#!/usr/bin/env bash
# Brings a tenant key for Information Protection into a Managed HSM, as in Microsoft's BYOK guide, and uses it as
# the Rights Management service does. Then it revokes the service's role, and disables the key.
# Needs: the Managed HSM "contoso", and OpenSSL 3. On Azure, pass the key's ID to Use-AipServiceKeyVaultKey instead of
# calling as_service.
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
export AZURE_CORE_OUTPUT=none AZURE_CORE_ONLY_SHOW_ERRORS=true
hsm=(--hsm-name contoso)
role=("${hsm[@]}" --role "Managed HSM Crypto User" --assignee https://aadrm.com/ --scope /keys/tenant-key)

as_service() { mhsm run --as "Microsoft Rights Management Services" -- az keyvault key "$@"; }
get() { as_service show --id "$key" --query key.kid -o tsv; }
sign() { as_service sign --id "$key" --algorithm RS256 --digest "$digest" --query signature -o tsv; }
decrypt() { as_service decrypt --id "$key" --algorithm RSA-OAEP --value "$protected" --query result -o tsv; }
fails() { # PATTERN COMMAND...
    if "${@:2}" 2>error; then echo "not denied: ${*:2}" >&2; exit 1; fi
    grep -Eim1 "$1" error || { cat error >&2; exit 1; }
}

echo "Generating the tenant key on premises, and transferring it under a key exchange key"
az keyvault update-hsm "${hsm[@]}" --resource-group mhsm --enable-purge-protection true
kek="$(az keyvault key create "${hsm[@]}" --name tenant-kek --kty RSA-HSM --ops import --query key.kid -o tsv)"
az keyvault key download --id "$kek" --file kek.pem
# OpenSSL replaces the on-premises HSM and its vendor's BYOK tool. Information Protection needs 2,048 bits.
openssl genpkey -quiet -algorithm RSA -pkeyopt rsa_keygen_bits:2048 -out tenant.pem
openssl pkcs8 -topk8 -nocrypt -in tenant.pem -outform DER -out tenant.der
openssl rand -out transfer.key 32
openssl pkeyutl -encrypt -pubin -inkey kek.pem -pkeyopt rsa_padding_mode:oaep -in transfer.key -out wrapped
openssl enc -id-aes256-wrap-pad -iv A65959A6 -K "$(basenc --base16 -w0 transfer.key)" -in tenant.der >>wrapped
cat >tenant.byok <<END
{
  "schema_version": "1.0.0",
  "header": {"kid": "$kek", "alg": "dir", "enc": "CKM_RSA_AES_KEY_WRAP"},
  "ciphertext": "$(basenc --base64url -w0 wrapped | tr -d =)",
  "generator": "OpenSSL"
}
END
# The ID includes the version, because the service must keep using this key after a new version is created.
key="$(az keyvault key import "${hsm[@]}" --name tenant-key --byok-file tenant.byok \
    --ops encrypt decrypt wrapKey unwrapKey sign verify --query key.kid -o tsv)"

echo "Authorizing Rights Management"
fails AccessDenied get
az keyvault role assignment create "${role[@]}" --assignee-principal-type ServicePrincipal

echo "As the service: getting the key, signing a license and decrypting a document's content key"
echo "view, print" >license
digest="$(openssl dgst -sha256 -binary license | base64 -w0)"
content_key="$(openssl rand -base64 32)"
protected="$(base64 -d <<<"$content_key" \
    | openssl pkeyutl -encrypt -inkey tenant.pem -pkeyopt rsa_padding_mode:oaep | base64 -w0)"
[ "$(get)" = "$key" ]
sign | base64 -d >signature
openssl dgst -sha256 -prverify tenant.pem -signature signature license
[ "$(decrypt)" = "$content_key" ]

echo "Revoking the role: the service can do nothing with the key"
az keyvault role assignment delete "${role[@]}"
for operation in get sign decrypt; do fails AccessDenied "$operation"; done
az keyvault role assignment create "${role[@]}" --assignee-principal-type ServicePrincipal

echo "Disabling the key: the service can still get it, but cannot sign or decrypt"
az keyvault key set-attributes --id "$key" --enabled false
[ "$(get)" = "$key" ]
for operation in sign decrypt; do fails disabled "$operation"; done

echo "Enabling the key: the document opens again"
az keyvault key set-attributes --id "$key" --enabled true
[ "$(decrypt)" = "$content_key" ]

echo "Finding the service in the audit log"
service="$(az ad sp show --id 00000012-0000-0000-c000-000000000000 --query id -o tsv)"
records="$(mhsm audit query --operation KeyDecrypt --key tenant-key --result Success --json)"
grep -qF "$service" <<<"$records"
