// Use a pool with grpc-go; see docs/guides/protocols/grpc.md. There is no retry code: the channel retries.
//
//	client DATA_DIR sign KEY FILE   create KEY, sign FILE, write KEY.der and KEY.sig
//	client DATA_DIR load [KEY]      create keys and sign, or only sign with KEY, until standard input closes
package main

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/asn1"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	cryptov1 "example.com/client/mhsm/crypto/v1"
	keysv1 "example.com/client/mhsm/keys/v1"
)

const (
	timeout          = 60 * time.Second
	workers          = 8
	signaturesPerKey = 20
)

// createKey creates a P-256 key; it fails if the key exists. The request ID makes a retry safe.
func createKey(channel *grpc.ClientConn, keyID string) (*keysv1.Key, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	response, err := keysv1.NewKeyServiceClient(channel).CreateKey(ctx, &keysv1.CreateKeyRequest{
		KeyId:        keyID,
		MustNotExist: true,
		KeyType:      keysv1.KeyType_KEY_TYPE_EC,
		Curve:        keysv1.Curve_CURVE_P256,
		RequestId:    uuid.NewString(),
	})
	return response.GetKey(), err
}

// sign returns an ES256 signature, converted from r || s to the DER that OpenSSL expects.
func sign(channel *grpc.ClientConn, name string, data []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	digest := sha256.Sum256(data)
	request := &cryptov1.SignRequest{Name: name, Algorithm: "ES256", Digests: [][]byte{digest[:]}}
	response, err := cryptov1.NewCryptoServiceClient(channel).Sign(ctx, request)
	if err != nil {
		return nil, err
	}
	signature := response.Signatures[0]
	return asn1.Marshal([]*big.Int{new(big.Int).SetBytes(signature[:32]), new(big.Int).SetBytes(signature[32:])})
}

// describe returns the status code and the pool's reason; errors of gRPC itself have only a message.
func describe(err error) string {
	failure, ok := status.FromError(err)
	if !ok {
		return err.Error()
	}
	reason := failure.Message()
	for _, detail := range failure.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			reason = info.Reason
		}
	}
	return fmt.Sprintf("%s: %s", code.Code(failure.Code()), reason)
}

// signFile signs a file with a new key, then shows a typed error.
func signFile(channel *grpc.ClientConn, keyID, file string) error {
	data, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	key, err := createKey(channel, keyID)
	if err != nil {
		return err
	}
	signature, err := sign(channel, key.Name, data)
	if err != nil {
		return err
	}
	if err := writeNew(keyID+".der", key.PublicKeyDer); err != nil {
		return err
	}
	if err := writeNew(keyID+".sig", signature); err != nil {
		return err
	}
	fmt.Println("signed with", key.Name)
	if _, err := sign(channel, "keys/no-such-key", data); err != nil {
		fmt.Println("expected error:", describe(err))
	}
	return nil
}

// load prints the counts for each line of standard input, and once more when it closes.
func load(channel *grpc.ClientConn, keyID string) error {
	counts := map[string]int{"keys": 0, "signatures": 0}
	var lock sync.Mutex
	count := func(outcome string, err error) {
		if err != nil {
			outcome = describe(err)
		}
		lock.Lock()
		defer lock.Unlock()
		counts[outcome]++
	}

	var stop atomic.Bool
	var running sync.WaitGroup
	for range workers {
		running.Go(func() {
			for !stop.Load() {
				if keyID != "" {
					_, err := sign(channel, "keys/"+keyID, []byte("load"))
					count("signatures", err)
					continue
				}
				key, err := createKey(channel, "load-go-"+uuid.NewString())
				count("keys", err)
				for n := 0; n < signaturesPerKey && err == nil; n++ {
					_, err = sign(channel, key.Name, []byte("load"))
					count("signatures", err)
				}
			}
		})
	}

	output := json.NewEncoder(os.Stdout)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		lock.Lock()
		output.Encode(counts)
		lock.Unlock()
	}
	stop.Store(true)
	running.Wait()
	return output.Encode(counts)
}

func writeNew(name string, content []byte) error {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	if _, err := file.Write(content); err != nil {
		file.Close()
		return err
	}
	return file.Close()
}

func run(args []string) error {
	signing := len(args) == 4 && args[1] == "sign"
	loading := (len(args) == 2 || len(args) == 3) && args[1] == "load"
	if !signing && !loading {
		return errors.New("usage: client DATA_DIR (sign KEY FILE | load [KEY])")
	}
	channel, err := connect(args[0])
	if err != nil {
		return err
	}
	defer channel.Close()
	if signing {
		return signFile(channel, args[2], args[3])
	}
	if len(args) == 3 {
		return load(channel, args[2])
	}
	return load(channel, "")
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, describe(err))
		os.Exit(1)
	}
}
