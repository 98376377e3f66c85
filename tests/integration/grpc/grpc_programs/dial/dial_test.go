package main

import (
	"os"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	cryptov1 "example.com/client/mhsm/crypto/v1"
)

// TestDial uses the guide's function. The next two requests get an injected 503.
func TestDial(t *testing.T) {
	expect := func(code codes.Code, options ...grpc.DialOption) {
		channel, err := dial(os.Getenv("data"), options...)
		if err != nil {
			t.Fatal(err)
		}
		defer channel.Close()
		request := &cryptov1.GetRandomBytesRequest{Count: 1}
		_, err = cryptov1.NewCryptoServiceClient(channel).GetRandomBytes(t.Context(), request)
		if status.Code(err) != code {
			t.Fatalf("expected %v, got %v", code, err)
		}
	}
	expect(codes.Unavailable, grpc.WithDisableRetry())
	expect(codes.OK)
}
