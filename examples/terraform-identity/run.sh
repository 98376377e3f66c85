#!/usr/bin/env bash
# Applies main.tf, checks that the application has exactly the access that it grants, and destroys it.
set -euo pipefail
here="$(cd "$(dirname "$0")" && pwd)"
work="$(mktemp -d)"
cp "$here/main.tf" "$work"
cd "$work"
# After a failure the state is the only record of what was created.
trap 'if [ $? = 0 ]; then rm -rf "$work"; else echo "the state is in $work" >&2; fi' EXIT
export TF_INPUT=0 TF_IN_AUTOMATION=1

expect() { # TEXT VAULT [OPTION...]
    local response
    response="$(mhsm run --identity orders-app "${@:3}" -- "$here/secret.sh" "$2" 2>&1)" || true
    [[ $response == *"$1"* ]] || { echo "expected $1 from $2, got: $response" >&2; return 1; }
}

tofu init
tofu apply -auto-approve
tofu plan -detailed-exitcode

for vault in orders-secrets billing-secrets; do
    mhsm run --network private -- "$here/secret.sh" "$vault" "password-of-$vault" >/dev/null
done
expect password-of-orders-secrets orders-secrets --network private
expect ForbiddenByRbac billing-secrets --network private
expect ForbiddenByFirewall orders-secrets

tofu destroy -auto-approve
