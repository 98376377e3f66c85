package main

import (
	"os"
	"slices"
	"testing"

	cryptov1 "example.com/client/mhsm/crypto/v1"
)

// TestLargeRequest sends 2 MiB on the example's channel.
func TestLargeRequest(t *testing.T) {
	channel, err := connect(os.Getenv("data"))
	if err != nil {
		t.Fatal(err)
	}
	items := slices.Repeat([]*cryptov1.Plaintext{{Plaintext: make([]byte, 32<<10)}}, 64)
	request := &cryptov1.EncryptRequest{Name: "keys/large-go", Algorithm: "A256GCM", Items: items}
	if _, err := cryptov1.NewCryptoServiceClient(channel).Encrypt(t.Context(), request); err != nil {
		t.Fatal(err)
	}
}
