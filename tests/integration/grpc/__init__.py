"""The gRPC API and its clients."""
