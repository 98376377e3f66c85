vaults:
  kv1:
    secrets: {password: original, obsolete: unused}
