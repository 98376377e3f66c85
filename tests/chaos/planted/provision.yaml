keys: {signer: P-256}
vaults:
  kv1:
    secrets: {password: original, obsolete: unused}
