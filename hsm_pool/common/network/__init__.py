"""What the pool's gRPC and HTTP servers and clients share."""
