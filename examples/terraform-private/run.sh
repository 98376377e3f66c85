#!/usr/bin/env bash
# Creates a private Managed HSM from the public network, then activates, uses and destroys it from the private one.
# Needs: the vault "contoso-vault", for the certificates of the security domain.
set -euo pipefail
here="$(cd "$(dirname "$0")" && pwd)"
work="$(mktemp -d)"
cp "$here/main.tf" "$work"
cd "$work"
# After a failure the state is the only record of what was created.
trap 'if [ $? = 0 ]; then rm -rf "$work"; else echo "the state is in $work" >&2; fi' EXIT
export TF_INPUT=0 TF_IN_AUTOMATION=1

expect() { # PATTERN NETWORK
    local response
    response="$(mhsm run --network "$2" -- "$here/key.sh" 2>&1)" || true
    [[ $response =~ $1 ]] || { echo "expected $1 from the $2 network, got: $response" >&2; return 1; }
}

tofu init
tofu apply -auto-approve
expect 'ForbiddenByFirewall.* HTTP 403' public

mhsm run --network private -- tofu apply -auto-approve -var activate=true
mhsm run --network private -- tofu plan -detailed-exitcode -var activate=true
expect 'P-256.* HTTP 200' private
expect 'ForbiddenByFirewall.* HTTP 403' public

mhsm run --network private -- tofu destroy -auto-approve -var activate=true
