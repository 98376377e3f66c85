"""Code shared by partitions, nodes and clients. Attestation measures it; it imports none of them."""
